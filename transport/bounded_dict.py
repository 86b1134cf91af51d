"""A dict with a size limit, for caches and for tables whose keys are chosen by peers."""


class BoundedDict[K, V](dict[K, V]):
    """Drops its oldest key when it exceeds ``size_max``. As in any dict, assigning to a key does not make it newer.

    Do not use ``update`` or ``|=``, which bypass the limit.
    """

    __slots__ = ("_size_max",)

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max

    def __setitem__(self, key: K, value: V) -> None:
        super().__setitem__(key, value)
        if len(self) > self._size_max:
            del self[next(iter(self))]

    def setdefault(self, key: K, default: V, /) -> V:  # type: ignore[override, unused-ignore]
        value = self.get(key, default)
        self[key] = value
        return value

    def set_newest(self, key: K, value: V) -> None:
        """Assign ``value``, and make ``key`` the last one to be dropped."""
        self.pop(key, None)
        self[key] = value
