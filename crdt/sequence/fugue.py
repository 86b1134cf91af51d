"""The order of elements that all replicas agree on: Fugue's tree, in spans.

Source  Weidner, Kleppmann 2023, "The Art of the Fugue" (arXiv:2305.00583), Algorithm 1.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator
from typing import Any, TypeAlias

from crdt.core.actors import ActorTable
from crdt.core.clock import INDEX_BITS, INDEX_MASK, ONE, Dot
from crdt.sequence.author import Author, Element
from crdt.sequence.spans import SPAN_MAX, Span, Spans

Hook: TypeAlias = int  # where an element hangs: element << 1, plus 1 to the right of it; ROOT to the right of nothing
ROOT: Hook = 1


class Fugue:
    """Elements in one order for all; whole runs of them in spans.

    Order  each element hangs to the left or to the right of another in a tree, and is read left ones first. Elements
           that hang at one place follow the names of their actors. So what two type beside each other at one place is
           never mixed, forwards or backwards.
    Cost   edit and index O(log n), typing on a fraction of a span; beside concurrent insertions at the very same
           place, a step a span of those. About 230 B a span. Removed elements stay as numbers, without content, until
           they are forgotten (``purge``).
    """

    __slots__ = ()
    names: ActorTable
    spans: Spans
    authors: dict[int, Author]
    # The span that hangs at a place, a list of them in order once there are two. Not what follows inside of a span.
    hooked: dict[Hook, Span | list[Span]]
    # First element of a span: the actor it stands for among those that hang at its place. Its own, if it is not here.
    standing: dict[Element, int]

    def span(self, element: Element) -> tuple[Span, int]:
        """The span of an element, and the offset there."""
        return self.authors[element & INDEX_MASK].span(element)

    def spans_among(self, actor: int, low: int, high: int) -> Iterator[tuple[Span, int, int]]:
        """The spans that have some of these elements, and the numbers of the first and last of them. The caller may
        split or hide each."""
        author = self.authors.get(actor)
        while author and low <= high and (span := author.reaching(low << INDEX_BITS | actor)) is not None:
            start = span.first >> INDEX_BITS
            begin = low if low > start else start
            low = start + span.size
            if begin <= high:
                yield span, begin, high if high < low else low - 1

    def hook(self, index: int, forgets: bool) -> Hook:
        """Where an element put in at ``index`` hangs (Fugue, Algorithm 1). ``forgets``: as if what does not show were
        not there, so that it may go (``purge``)."""
        if index:
            span, offset = self.spans.find(index - 1)
            element = span.first + (offset << INDEX_BITS)
            if offset + 1 < span.size:
                return (element + ONE) << 1
            right = element << 1 | 1
            if right not in self.hooked:
                return right
            following = self.spans.after(span)
        else:
            right, following = ROOT, self.spans.first()
            if following is None:
                return ROOT
        assert following is not None, "what hangs to the right of an element follows it"
        if following.live or not forgets:
            return following.first << 1
        hidden: dict[Span, None] = {}
        visible: Span | None = following
        while visible is not None and not visible.live:  # O(hidden spans that follow)
            hidden[visible] = None
            visible = self.spans.after(visible)
        return right if visible is None or not self._shows(right, hidden) else visible.first << 1

    def _shows(self, hook: Hook, hidden: dict[Span, None]) -> bool:
        """Whether anything shows of what hangs at ``hook``, of which a part is all of ``hidden`` that is read first."""
        while (held := self.hooked.get(hook)) is not None:
            last: Any = held[-1] if type(held) is list else held
            if last not in hidden:
                return True
            hook = last.first + (last.size - 1 << INDEX_BITS) << 1 | 1
        return False

    # -- putting in --------------------------------------------------------------------------------------------------

    def insert(self, dot: Dot, content: Any, hook: Hook) -> None:
        """Operation ``dot`` puts ``content`` in at ``hook``."""
        actor = dot & INDEX_MASK
        author = self.authors.get(actor)
        if author is None:
            author = self.authors[actor] = Author()
        size = len(content)
        first = author.begin(dot >> INDEX_BITS, size) << INDEX_BITS | actor
        self.attach(Span(first, size, content, hook), author)

    def type_on(self, author: Author, actor: int, seq: int, content: Any) -> bool:
        """Put ``content`` in right behind the last element of ``author``, by growing the span of that, which is the
        commonest edit. False, and nothing done, if that span cannot grow."""
        span = author.blocks[-1][-1]
        if (
            not span.live or span.size >= SPAN_MAX
            or (author.has_gaps and (span.first >> INDEX_BITS) + span.size <= author.count)
        ):  # fmt: skip
            return False
        if author.tail is not span:
            if (author.count << INDEX_BITS | actor) << 1 | 1 in self.hooked:
                return False
            author.tail = None if author.has_gaps else span
        size = len(content)
        if seq == author.last + 1 and author.width == size:
            author.last = seq  # as ``begin`` does
            author.count += size
        else:
            author.begin(seq, size)
        self.spans.grow(span, content, size)
        return True

    def attach(self, new: Span, author: Author, among: Callable[[list[Span], Span], int] | None = None) -> None:
        """Find the place of a span by where it hangs. ``among``: how many of those that hang there come before it;
        without that it was put in later than all of its actor's that are here."""
        hook, spans, hooked = new.parent, self.spans, self.hooked
        siblings = hooked.get(hook)
        if siblings is None and hook != ROOT:
            host, offset = self.span(hook >> 1)
            if hook & 1:
                if offset + 1 == host.size:
                    self.authors[hook >> 1 & INDEX_MASK].tail = None
                else:
                    siblings = self.split(host, offset + 1)  # what followed inside of the span hangs there too
            elif offset:
                host = self.split(host, offset)
        if siblings is None:
            hooked[hook] = new
            if hook == ROOT:
                spans.insert_first(new)
            elif hook & 1:
                spans.insert_after(host, new)
            else:
                spans.insert_before(host, new)
        else:
            if type(siblings) is not list:
                siblings = hooked[hook] = [siblings]  # type: ignore[list-item]
            at = among(siblings, new) if among else bisect_right(siblings, self.rank(new), key=self.rank)
            if at:
                spans.insert_after(self._rightmost(siblings[at - 1]), new)
            else:
                spans.insert_before(self._leftmost(siblings[0]), new)
            siblings.insert(at, new)
        author.enter(new)
        author.tail = None

    def rank(self, span: Span) -> bytes:
        """Order of spans that hang at one place; of those with the same, the later one comes last."""
        first = span.first
        return self.names.names[self.standing.get(first, first & INDEX_MASK)].encode()

    def seniority(self, span: Span) -> tuple[bytes, bool, int]:
        """``rank``, and who came first of those with the same: who stands for another, then earlier elements."""
        return self.rank(span), span.first not in self.standing, span.first >> INDEX_BITS

    def _rightmost(self, span: Span) -> Span:
        """The last span of all that hangs on ``span``."""
        hooked = self.hooked
        while True:
            right = hooked.get(span.first + (span.size - 1 << INDEX_BITS) << 1 | 1)
            if right is None:
                return span
            span = right[-1] if type(right) is list else right  # type: ignore[assignment]

    def _leftmost(self, span: Span) -> Span:
        """The first span of all that hangs on ``span``."""
        hooked = self.hooked
        while True:
            left = hooked.get(span.first << 1)
            if left is None:
                return span
            span = left[0] if type(left) is list else left  # type: ignore[assignment]

    def split(self, span: Span, size: int) -> Span:
        """Cut ``span`` after ``size`` elements. Returns the right part."""
        first = span.first + (size << INDEX_BITS)
        hook = (first - ONE) << 1 | 1
        content = span.content
        live = span.live
        right = Span(first, span.size - size, content[size:] if live else None, hook, live)
        self.hooked[hook] = right
        self.spans.split(span, right, content[:size] if live else None)
        author = self.authors[first & INDEX_MASK]
        author.enter(right)
        author.tail = None
        return right

    # -- hiding ------------------------------------------------------------------------------------------------------

    def hide(self, actor: int, low: int, high: int) -> None:
        """Let the elements ``low`` to ``high`` of ``actor`` show no more."""
        for span, begin, end in self.spans_among(actor, low, high):
            if span.live:
                start = span.first >> INDEX_BITS
                self._hide(self.authors[actor], span, begin - start, start + span.size - 1 - end)

    def _hide(self, author: Author, span: Span, kept: int, left: int) -> None:
        """Hide ``span`` but for its first ``kept`` and its last ``left`` elements. Where a hidden span of its run is
        next to what is hidden, that one grows."""
        author.tail = None
        before = None if kept > 0 else self._hidden_before(author, span)
        after = None if left > 0 else self._hidden_after(span)
        if after is not None and kept > 0:
            self._move_start(after, kept - span.size)
            after.size += span.size - kept
            self.spans.trim(span, span.content[:kept])
        elif before is not None and left > 0:
            self._move_start(span, span.size - left)
            before.size += span.size - left
            self.spans.trim(span, span.content[-left:])
        else:
            if kept > 0:
                span = self.split(span, kept)
            if left > 0:
                self.split(span, span.size - left)
            self.spans.hide(span)
            if after is not None:
                self._melt(author, span, after)
            if before is not None:
                self._melt(author, before, span)

    def _hidden_before(self, author: Author, span: Span) -> Span | None:
        """The span of the same run that ends where ``span`` begins, if it is hidden."""
        if span.parent != (span.first - ONE) << 1 | 1 or span.parent == ROOT:
            return None
        before, _ = author.span(span.first - ONE)
        return before if not before.live and self.is_one_run(before, span) else None

    def _hidden_after(self, span: Span) -> Span | None:
        """The span of the same run that begins where ``span`` ends, if it is hidden."""
        after = self.hooked.get(span.first + (span.size - 1 << INDEX_BITS) << 1 | 1)
        return after if type(after) is Span and not after.live and self.is_one_run(span, after) else None

    def _move_start(self, span: Span, by: int) -> None:
        """Let ``span`` begin at another element of its run. Sizes and contents are the caller's to change."""
        del self.hooked[span.parent]
        first = span.first = span.first + (by << INDEX_BITS)
        hook = span.parent = (first - ONE) << 1 | 1
        self.hooked[hook] = span

    def _melt(self, author: Author, left: Span, right: Span) -> None:
        """Make one of two hidden spans that are one run."""
        del self.hooked[right.parent]
        author.leave(right)
        self.spans.remove(right)
        left.size += right.size

    def is_one_run(self, left: Span, right: Span) -> bool:
        """Whether ``right`` goes on where ``left`` ends, and nothing else hangs between them."""
        hook = left.first + (left.size - 1 << INDEX_BITS) << 1 | 1
        if right.parent != hook or self.hooked[hook] is not right or right.first << 1 in self.hooked:
            return False
        if right.first in self.standing:
            return False
        return right.first == left.first + (left.size << INDEX_BITS)  # unless something between them was forgotten

    # -- taking back -------------------------------------------------------------------------------------------------

    def show(self, actor: int, low: int, high: int, content: Any) -> None:
        """Undo ``hide`` of a piece."""
        author = self.authors[actor]
        span, offset = author.span(low << INDEX_BITS | actor)
        if offset:
            span = self.split(span, offset)
        if span.size > high - low + 1:
            self.split(span, high - low + 1)
        self.spans.show(span, content)

    def cut(self, actor: int, count: int) -> None:
        """Undo the insertions past the first ``count`` elements of ``actor``. Nothing hangs on them."""
        author = self.authors[actor]
        while author.blocks and (span := author.blocks[-1][-1]).first >> INDEX_BITS > count:
            author.leave(span)
            siblings = self.hooked[span.parent]
            if type(siblings) is list and len(siblings) > 1:
                siblings.remove(span)
            else:
                del self.hooked[span.parent]
            self.spans.remove(span)
        if author.blocks:
            beyond = (span.first >> INDEX_BITS) + span.size - 1 - count
            if beyond > 0:  # less where the last of those ``count`` were forgotten
                self.spans.shrink(span, beyond)
        author.cut(count)
        if not count:
            del self.authors[actor]
