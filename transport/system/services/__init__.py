"""Installs a command as a service of this user, with the service manager of this system."""

import sys
from pathlib import Path

from gossamer.transport.system.services.base import Installer
from gossamer.transport.system.services.launchd import Launchd
from gossamer.transport.system.services.systemd import Systemd
from gossamer.transport.system.services.windows import WindowsLogin


def installer(folder: Path) -> Installer:
    """Return this system's installer. ``folder`` is for files that have no standard location."""
    if sys.platform == "win32":
        return WindowsLogin(folder)
    elif sys.platform == "darwin":
        return Launchd()
    else:
        return Systemd()
