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

hooks: [docs/hooks/repository.py, docs/hooks/reference.py, docs/hooks/topics.py, docs/hooks/commands.py, docs/hooks/search.py]
exclude_docs: /hooks/
not_in_nav: /examples/
watch: [README.md, CHANGELOG.md, CONTRIBUTING.md, examples]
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
            extensions:
              - docs/hooks/attributes.py:TupleAttributes
              - docs/hooks/attributes.py:InternalMembers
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
  - Home:
      - Overview: README.md
      - Installation: installation.md
      - Examples: examples/README.md
      - Troubleshooting: troubleshooting.md
      - Changelog: changelog.md
  - Tutorials:
      - Quick start: tutorials/quick-start.md
      - From SQLite to two sites: tutorials/sql-app.md
      - A cluster on a LAN: tutorials/lan-cluster.md
      - A first simulated test: tutorials/simulator.md
      - A task that survives its node: tutorials/first-task.md
  - Guides:
      - Data:
          - SQL, SQLAlchemy and Alembic: reference/sql.md
          - Tables of Python records: guides/tables.md
          - Querying and searching records: guides/queries.md
          - Cascades, history and pandas: guides/table-recipes.md
          - Changing a record's class: guides/schema-migrations.md
          - Export and import: guides/export-import.md
          - Files and attachments: guides/blobs.md
          - Sending folders: guides/folders.md
          - Data on only some nodes: guides/partial-spaces.md
          - Locks, leaders and keys: guides/consensus.md
      - The simulator:
          - Writing and debugging simulated tests: guides/simulator-recipes.md
          - Databases and other real servers: tutorials/simulator-servers.md
      - Work on other machines:
          - Commands and batch jobs: guides/commands.md
          - Deploying services: guides/services.md
      - Tasks and messages:
          - Tasks: guides/tasks.md
          - Retries, rate limits and timeouts: guides/retries.md
          - Schedules and nightly jobs: guides/schedules.md
          - Undoing a task: guides/sagas.md
          - From Celery and Temporal: guides/from-celery-and-temporal.md
          - Messages: guides/messages.md
          - Agents and quotas: guides/agents.md
          - Crews of worker processes: guides/crews.md
          - A service for many users: guides/many-users.md
      - Your app:
          - Clients: guides/clients.md
          - Several processes and sync status: guides/embedding.md
          - Tasks in a web app: guides/web-apps.md
          - Tables in a web app: guides/web-tables.md
          - Events, hooks and logs: guides/events-and-logs.md
          - Type checking: guides/type-checking.md
          - Extensions: guides/extensions.md
  - Operations:
      - Set up:
          - Pairing machines, networks and ports: operations/pairing.md
          - Running as a service: operations/service.md
          - Configuration: operations/configuration.md
          - Several sites with a hub: operations/sites.md
          - Docker and Kubernetes: operations/containers.md
          - Windows: operations/windows.md
          - Voters: operations/voters.md
      - Maintain:
          - Deploying new task code: operations/deploying.md
          - Upgrading gossamer: operations/upgrading.md
          - Backup and restore: operations/backup.md
          - Erasing deleted data: operations/erasure.md
          - Finished tasks and the archive: operations/archive.md
          - Disk space, memory and size limits: operations/tuning.md
      - Control access:
          - Invitations: operations/invitations.md
          - Roles and grants: operations/roles.md
          - Private namespaces: operations/private-namespaces.md
          - The audit log: operations/audit-log.md
          - A lost laptop: operations/lost-laptop.md
      - Monitor:
          - The live page: operations/live-page.md
          - Metrics and alerts: operations/metrics.md
          - Traces: operations/traces.md
  - Integrations:
      - A2A: integrations/a2a.md
      - MCP: integrations/mcp.md
      - Running a gateway: integrations/gateways.md
      - Importing agents and tools: integrations/external-agents.md
      - Writing a protocol backend: integrations/protocol-backends.md
      - Agent frameworks: integrations/agent-frameworks.md
      - Dask: integrations/dask.md
      - Yjs rooms: integrations/yjs.md
      - RabbitMQ, Kafka and Redis: integrations/brokers.md
      - Registries: integrations/registries.md
      - Consensus on etcd: integrations/etcd.md
      - Adapters: integrations/adapters.md
  - Concepts:
      - Joining: concepts/joining.md
      - Consistency and private records: concepts/consistency.md
      - Data loss and repeated effects: concepts/data-loss.md
      - The rules of a task: concepts/task-rules.md
      - Replay: concepts/replay.md
      - Security: concepts/security.md
      - Other libraries: concepts/comparison.md
      - Bugs that the simulator found: concepts/bugs-found.md
  - Reference:
      - Python API:
          - All names: reference/api.md  # docs/hooks/reference.py adds the other pages
      - Settings: reference/settings.md
      - Errors: reference/errors.md
      - Metrics: reference/metrics.md
      - The simulator in detail: reference/simulator.md
      - A2A and MCP in detail: reference/gateways.md
      - Command line: reference/command-line.md
      - All commands: reference/commands.md
      - Counters, sets, lists and other CRDTs: reference/value-types.md
      - Types of fields, arguments and results: reference/typed-values.md
      - Task states and limits: reference/task-limits.md
      - Message limits: reference/message-limits.md
      - Table, query and file limits: reference/data-limits.md
      - Guarantees: reference/guarantees.md
      - Performance: reference/performance.md
      - Dependencies: reference/dependencies.md
      - Wire format: reference/wire-format.md
      - Glossary: reference/glossary.md
  - Contributing:
      - Contributing: contributing.md
      - Architecture: architecture.md
      - Design decisions: design.md
