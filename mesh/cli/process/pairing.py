"""``gossamer up --pair``: gets the secret or an invitation from a member, and prepares the data directory."""

from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from gossamer.mesh.cli.process.joiner import Granted, Joiner, Skipped
from gossamer.mesh.cli.process.up_options import UpOptions, candidates, other_secret, with_pairing
from gossamer.mesh.control.errors import ControlError, Misused
from gossamer.mesh.control.machine.connection import is_running
from gossamer.mesh.control.machine.data_directories import PAIRED_MEMBERS
from gossamer.mesh.control.machine.machine_node import record_machine_node
from gossamer.mesh.control.machine.remembered import recall, remember_pairing
from gossamer.mesh.core.node import system_env
from gossamer.mesh.core.stopped_node import stored_mesh
from gossamer.mesh.core.stored_members import has_data, is_invited, known_addresses, known_keys, mesh_id
from gossamer.transport.address import is_loopback, read_address, read_join
from gossamer.transport.base import Env
from gossamer.transport.errors import KeyFileUnsafe
from gossamer.transport.identity import KEY_BYTES, Identity
from gossamer.transport.keyfile import KEY_FILE, create_key, read_identity
from gossamer.transport.mesh_keys import admission
from gossamer.transport.pairing import Offer
from gossamer.transport.system.private_files import make_private_folder


class _NodeLocation(NamedTuple):
    """The data directory and the name that a paired node would have."""

    name: str
    data: Path


async def pair(options: UpOptions, code: str) -> UpOptions:
    """Return the options with which the paired node starts. Raises ``ControlError``."""
    try:
        addresses, _ = read_join(options.join)
        loopback_only = options.listen is not None and is_loopback(read_address(options.listen))
    except ValueError as wrong:
        raise Misused(str(wrong), "see gossamer up --help") from None
    if not addresses and not options.discovery:
        raise Misused("--pair with --no-discovery cannot find the member", "add the --join that `gossamer pair` prints")
    # A restore has to come first, since it brings the node's key.
    name, data = _free_place(options)
    for plugin in options.plugins:
        await plugin.prepare_directory(options, name, data)

    env = system_env()
    try:
        applicant = _Applicant(env, options)
        granted = await Joiner(env, code, applicant.introduce).pair(addresses, loopback_only=loopback_only)
        name, data = applicant.store(granted)
    except ControlError as failed:
        if recall(data).is_paired:
            failed.remedy += ". This node was paired before, and starts without --pair"
        raise
    finally:
        await env.close()
    invite = granted.grant if granted.offer.invited else None
    join = tuple(dict.fromkeys((*options.join, granted.address)))
    return replace(options, mesh=granted.offer.mesh, name=name, data=data, invite=invite, join=join)


class _Applicant:
    """Chooses the data directory, and with it the key, for each offer. It writes nothing until pairing succeeds."""

    def __init__(self, env: Env, options: UpOptions) -> None:
        self._env = env
        self._options = options
        self._seed = env.entropy(KEY_BYTES)  # for a directory that has no key yet
        self._places: dict[Offer, _NodeLocation] = {}

    def introduce(self, offer: Offer) -> tuple[Identity, str]:
        """Return the key and the name with which this node would join. Raises ``Skipped``."""
        options = self._options
        if options.is_mesh_given and options.mesh != offer.mesh:
            raise Skipped("other-mesh", offer.mesh)
        name = options.name or offer.invited or None
        place = _free_place(replace(options, mesh=offer.mesh, is_mesh_given=True, name=name))
        if stored_mesh(place.data) not in (None, offer.mesh):
            raise Skipped("other-mesh", offer.mesh)
        if not options.merge and _is_unrelated(place.data, offer.key) and not _is_local(place.data, offer.mesh):
            raise Skipped("unrelated", str(place.data))
        self._places[offer] = place
        try:
            return read_identity(place.data), place.name
        except FileNotFoundError:
            return Identity(self._seed), place.name
        except KeyFileUnsafe as unsafe:
            raise ControlError(f"{unsafe.path}: {unsafe.trouble}", unsafe.remedy) from None
        except OSError as failed:
            raise ControlError(f"{place.data}: {failed.strerror}", "check its owner, or use --data") from None

    def store(self, granted: Granted) -> _NodeLocation:
        """Save the result of pairing. For an invitation, the node keeps only the proof that it has used it."""
        offer = granted.offer
        name, data = place = self._places[offer]
        # The start would refuse this secret too, but it would have replaced the stored one by then.
        if not (self._options.merge or offer.invited) and _has_other_secret(data, offer.mesh, granted.grant):
            raise other_secret(data, has_used_code=True)
        try:
            make_private_folder(data)
            create_key(data / KEY_FILE, self._seed, self._env.entropy)
            remember_pairing(data, offer.mesh, name, secret=None if offer.invited else granted.grant)
            if self._options.data is None:
                record_machine_node(data)
        except OSError as failed:
            raise ControlError(
                f"cannot write to {data}: {failed.strerror}",
                "free disk space, correct its owner, or use --data; then get a new code",
            ) from None
        return place


def _is_unrelated(data: Path, member: bytes) -> bool:
    """Whether pairing with ``member`` would bring data into a mesh that it may not be from.

    Most meshes are named "default", so only a known key shows the same mesh before the code is used. The exchange
    proves that key.
    """
    directories = [data, *data.glob(f"{PAIRED_MEMBERS}/*/")]  # these members follow the node into its new mesh
    return any(map(has_data, directories)) and not any(member in known_keys(directory) for directory in directories)


def _has_other_secret(data: Path, mesh: str, secret: str) -> bool:
    stored = mesh_id(data)
    if stored in (None, admission(mesh, secret=None, open=True).id):
        return False
    return stored != admission(mesh, secret=secret, open=False).id


def _is_local(data: Path, mesh: str) -> bool:
    """Whether the directory's node has no secret or invitation and knows no other machine, so it has no mesh yet."""
    if recall(data).secret_file is not None or is_invited(data):
        return False
    if mesh_id(data) != admission(mesh, secret=None, open=True).id:
        return False
    return all(is_loopback(address) for address in known_addresses(data))


def _free_place(options: UpOptions) -> _NodeLocation:
    for name, data in candidates(with_pairing(options)):
        if not is_running(data):
            return _NodeLocation(name, data)
    raise ControlError(f"a node is already running with the data directory {data}", "stop it first: gossamer leave")
