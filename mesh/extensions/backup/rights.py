"""The permission to back up other members, which is checked in a mesh by invitation."""

from gossamer.mesh.trust.policy import request_need

BACKUP_REQUEST = "mesh/backup"
DEPARTURE_NOTE = "mesh/backup/departure"
POSITIONS_NOTE = "mesh/backup/positions"
LOOK_UP_REQUEST = "mesh/backup/look-up"
LOGS_REQUEST = "mesh/backup/logs"
OTHERS = "other members"  # stands for the takers of backups that a node no longer lists by name
BACK_UP = request_need(BACKUP_REQUEST)
