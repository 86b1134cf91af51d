"""The names that format 2 has used. A node checks them without loading the importer."""

IMPORT_ASK = "mesh/records"  # the request
IMPORT_STORE = "mesh.records"
