"""The runner of the checks in .ci/steps.toml. .ci/run starts it."""
