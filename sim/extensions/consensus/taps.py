"""Records lock holders and an app's writes to linearizable keys, for the HTML report."""

from collections.abc import Iterable
from functools import partial

from gossamer.mesh.extensions.consensus.base.backend import Delete, Outcome, Put
from gossamer.mesh.extensions.consensus.recipes.keys import KeyValues
from gossamer.mesh.extensions.consensus.recipes.lease import Claim
from gossamer.mesh.extensions.consensus.recipes.lock import Lock
from gossamer.mesh.extensions.consensus.recipes.values import decode_value
from gossamer.sim.tools.taps.timeline import Timeline, brief
from gossamer.sim.tools.taps.writes import is_internal


def tap(timeline: Timeline) -> None:
    timeline.after(KeyValues, "_write", partial(_on_keys_written, timeline))
    _tap_locks(timeline)


def _on_keys_written(
    timeline: Timeline, outcome: Outcome, keys: KeyValues, writes: Iterable[Put | Delete], *_: object
) -> None:
    if is_internal(keys.name):
        return
    for write in writes:
        key = write.key.removeprefix(keys._prefix).decode()
        effect = f"= {brief(decode_value(key, write.value))}" if isinstance(write, Put) else "deleted"
        timeline.add("change", f"kv {keys.name}: {key} {effect} (version {outcome.revision})")


def _tap_locks(timeline: Timeline) -> None:
    # ``Lease.remaining`` and ``lost`` are not read here: reading them can end the lease.
    def add(claim: Claim, what: str) -> None:
        if claim.token:
            timeline.add("lock", f"{claim.name}: token {claim.token} {what}")

    def on_release(claim: Claim) -> None:
        if not claim.ended.is_set():
            add(claim, "released")

    timeline.before(Lock, "_acquire", lambda lock, *_: timeline.add("lock", f"{lock.name}: requested"))
    timeline.after(Claim, "begin", lambda _, claim, *args: add(claim, "acquired"))
    timeline.before(Claim, "_report_loss", lambda claim, cause: add(claim, f"lost: {cause}"))
    timeline.before(Claim, "release", on_release)
