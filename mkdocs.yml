site_name: gossamer
site_description: A peer-to-peer mesh inside your Python programs
copyright: Apache-2.0
strict: true
use_directory_urls: false  # so that the site also opens from a folder

theme:
  name: material
  font: false  # the site loads nothing from other hosts
  icon:
    logo: material/spider-web
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: teal
      accent: teal
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: teal
      accent: teal
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.tabs, search.highlight, toc.follow]
extra_css: [theme/extra.css]

hooks: [docs/hooks/repository.py, docs/hooks/reference.py, docs/hooks/commands.py]
exclude_docs: /hooks/
not_in_nav: /examples/
watch: [README.md, CONTRIBUTING.md]
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - tables
  - toc:
      permalink: true
      toc_depth: 3

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            preload_modules: [crdt, mesh, sim]
            extensions: ["docs/hooks/attributes.py:TupleAttributes", "docs/hooks/attributes.py:InternalMembers"]
            docstring_style: null
            filters: ["!^_", "^__(await|aiter|aenter|enter)__$"]
            inherited_members: true
            members_order: alphabetical
            merge_init_into_class: true
            separate_signature: true
            line_length: 80
            show_if_no_docstring: true
            show_root_heading: true
            show_root_full_path: false
            show_signature_annotations: true
            show_source: false
            show_bases: false
            show_attribute_values: false
            show_symbol_type_heading: true
            signature_crossrefs: true

nav:
  - Home: README.md
  - Tutorials:
      - Quick start: quick-start.md
      - A cluster on a LAN: lan-cluster.md
      - The simulator: simulator.md
      - PostgreSQL and Redis in the simulator: real-servers.md
      - A task that survives its node: first-task.md
  - Guides:
      - Build:
          - Shared state: modelling.md
          - Queries: queries.md
          - Messages: messages.md
          - Agents: agents.md
          - Crews: crews.md
          - Tasks: tasks.md
          - Retries and timeouts: retries.md
          - Typed values: task-values.md
          - Schedules: schedules.md
          - Locks, leaders and keys: consensus.md
          - Blobs: blobs.md
          - Folders: folders.md
          - Partial spaces: partial-spaces.md
          - Clients: clients.md
          - Web apps: web-apps.md
          - Tables in a web app: web-tables.md
          - Events, hooks and logs: observing.md
          - Type checking: type-checking.md
          - Extensions: extensions.md
          - From Celery and Temporal: from-celery-and-temporal.md
      - Operate:
          - Pairing machines: pairing.md
          - Running as a service: service.md
          - Configuration: configuration.md
          - Deploying a change: deploying.md
          - Upgrading gossamer: upgrading.md
          - Backup and restore: backup.md
          - A lost laptop: lost-laptop.md
          - Erasing deleted data: erasure.md
          - Export and import: export.md
          - Containers and Kubernetes: containers.md
          - Windows: windows.md
          - Tuning: tuning.md
          - Invitations: invitations.md
          - Roles and grants: rights.md
          - Private namespaces: private-namespaces.md
          - The audit log: audit.md
          - Voters: voters.md
          - Finished tasks and the archive: archive.md
          - The live page: web.md
          - Metrics and alerts: metrics.md
          - Traces: traces.md
  - Integrations:
      - A2A: a2a.md
      - MCP: mcp.md
      - Running a gateway: gateways.md
      - Importing agents and tools: imports.md
      - Agent frameworks: frameworks.md
      - Yjs rooms: yjs.md
      - Bridges: bridges.md
      - RabbitMQ, Kafka and Redis: brokers.md
      - Registries: registries.md
      - Consensus on etcd: etcd.md
      - Adapters: adapters.md
  - Concepts:
      - Joining: joining.md
      - Several sites with a hub: sites.md
      - Consistency and private records: consistency.md
      - Undoing a task: sagas.md
      - Replay: replay.md
      - Security: security.md
  - Reference:
      - Python API:
          - All names: reference/api.md  # docs/hooks/reference.py adds the other pages
      - Settings: reference/settings.md
      - Errors: reference/errors.md
      - Metrics: reference/metrics.md
      - The simulator: reference/simulator.md
      - A2A and MCP in detail: reference/gateways.md
      - Command line: command-line.md
      - All commands: reference/commands.md
      - Values: values.md
      - Value types: value-types.md
      - Task states and limits: reference/task-limits.md
      - Guarantees: guarantees.md
      - Data loss and repeated effects: data-loss.md
      - Message limits: reference/message-limits.md
      - Performance: performance.md
      - Glossary: glossary.md
      - Changes in behaviour: reference/changes.md
  - Contributing:
      - Contributing: contributing.md
      - Architecture: architecture.md
      - Design decisions: design.md
      - Wire format: wire.md
      - Dependencies: dependencies.md
      - Other libraries: comparison.md
