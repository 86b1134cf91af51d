"""The permission to back up other members, which is checked in a mesh by invitation."""

from mesh.trust.policy import request_need

BACKUP_REQUEST = "mesh/backup"
DEPARTURE_NOTE = "mesh/backup/departure"
BACK_UP = request_need(BACKUP_REQUEST)
