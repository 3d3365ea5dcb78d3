"""The connector in a worker of vLLM: it moves the blocks that the scheduler names."""
