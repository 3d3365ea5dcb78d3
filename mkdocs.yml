# The manual as a site with search: tools/docs --serve.
site_name: Terrace
site_dir: build/site
hooks: [tools/manual/site_hooks.py]
theme:
  name: material
  font: false  # the site loads nothing from other hosts
  features: [content.code.copy, navigation.footer, search.highlight, toc.integrate]
plugins: [search]
validation:
  omitted_files: warn
  anchors: warn
  unrecognized_links: warn
markdown_extensions:
  - pymdownx.superfences
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # as on GitHub
nav:
  - Contents: README.md
  - quick-start.md
  - concepts.md
  - Engines:
      - engines/vllm.md
      - engines/sglang.md
      - engines/others.md
      - engines/models.md
      - engines/sharing.md
      - engines/routing.md
      - engines/compression.md
      - engines/rag.md
      - engines/transformers.md
      - engines/token-selection.md
  - Semantic cache and search:
      - semantic/cache.md
      - semantic/adapters.md
      - semantic/retrieval.md
      - semantic/index-service.md
  - Operate:
      - operate/install.md
      - operate/configure.md
      - operate/sizing.md
      - operate/cluster.md
      - operate/controller.md
      - operate/deploy.md
      - operate/hardware.md
      - operate/tiers.md
      - operate/shared-tier.md
      - operate/restart.md
      - operate/security.md
      - operate/erase.md
      - operate/monitor.md
      - operate/diagnose.md
  - SDK:
      - sdk/cpp.md
      - sdk/python.md
      - sdk/gpu.md
  - Design:
      - design/architecture.md
      - design/storage.md
      - design/shared-tier.md
      - design/transports.md
      - design/ordering.md
      - design/placement.md
      - design/eviction.md
      - design/claims.md
      - design/loading.md
      - design/connector.md
      - design/sglang.md
      - design/fleet-benchmark.md
      - design/semantic-cache.md
  - results.md
  - limits.md
  - Reference:
      - reference/options.md
      - reference/engine-options.md
      - reference/commands.md
      - reference/metrics.md
      - reference/python.md
      - reference/semantic-cache.md
      - reference/methods.md
      - reference/selection-methods.md
      - reference/traces.md
      - reference/formats.md
      - reference/formats-slab.md
      - reference/formats-split.md
      - reference/formats-pca.md
      - reference/formats-ranked.md
      - reference/formats-index.md
  - glossary.md
  - contributing.md
  - Changelog: source/CHANGELOG.md
