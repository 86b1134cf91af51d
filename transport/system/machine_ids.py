"""Reads the system and hardware ids that identify this machine. They are confidential, so only a hash may be sent.

The id of the system alone is not enough, since machines that were cloned from one image share it. Only ids that every
user may read are used: with the others, a node of root and one of another user would seem to be on two machines.
"""

import sys
from contextlib import suppress
from pathlib import Path

UUID_BYTES = 16
PERMANENT = "0"  # NET_ADDR_PERM: the address is that of the hardware


def machine_ids() -> list[str]:
    """The ids of the system and of the hardware. It is empty if none can be read, as in most containers."""
    if sys.platform == "win32":
        return _windows_ids()
    elif sys.platform == "darwin":
        return _macos_ids()
    else:
        return linux_ids(Path("/"))


def linux_ids(root: Path) -> list[str]:
    """Return the machine-id(5) and a hardware id. A Raspberry Pi has a serial number, but a PC's is only for root."""
    system = _read(root / "etc/machine-id") or _read(root / "var/lib/dbus/machine-id")
    if system == "uninitialized":
        system = ""
    hardware = _read(root / "sys/firmware/devicetree/base/serial-number") or _ethernet_address(root)
    return [id for id in (system, hardware) if id]


def _ethernet_address(root: Path) -> str:
    """Return the MAC address of the first built-in adapter. USB adapters change, and Wi-Fi often uses random ones."""
    adapters = sorted(device.parent.resolve() for device in root.glob("sys/class/net/*/device"))
    for adapter in adapters:
        is_on_usb = any(part.startswith("usb") for part in adapter.parts)
        is_wireless = (adapter / "phy80211").exists()
        if not is_on_usb and not is_wireless and _read(adapter / "addr_assign_type") == PERMANENT:
            return _read(adapter / "address")
    return ""


def _read(path: Path) -> str:
    try:
        return path.read_bytes().decode(errors="replace").strip("\0\n ")
    except OSError:
        return ""


def _macos_ids() -> list[str]:
    """The UUID of the hardware: see gethostuuid(2)."""
    import ctypes

    uuid = ctypes.create_string_buffer(UUID_BYTES)
    timeout = (ctypes.c_long * 2)(1, 0)  # a timespec of one second; zero would wait without a limit
    with suppress(OSError, AttributeError):
        if ctypes.CDLL(None).gethostuuid(uuid, timeout) == 0:
            return [uuid.raw.hex()]
    return []


if sys.platform == "win32":
    import winreg

    def _windows_ids() -> list[str]:
        """The id of the installation, and the UUID of the board."""
        ids = []
        access = winreg.KEY_READ | winreg.KEY_WOW64_64KEY  # a 32-bit Python would read another key
        for path, name in (
            (r"SOFTWARE\Microsoft\Cryptography", "MachineGuid"),
            (r"SYSTEM\HardwareConfig", "LastConfig"),
        ):
            with suppress(OSError), winreg.OpenKey(winreg.HKEY_LOCAL_MACHINE, path, 0, access) as key:
                value, _ = winreg.QueryValueEx(key, name)
                ids.append(str(value))
        return ids
