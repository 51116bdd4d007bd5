"""Finds the differences between two listings that break a program written for the older one."""

import re
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from listing import Listing, Property

# The name of one of the workspace's types or traits.
NAME = re.compile(r"(\{[\w:]+\})")

# `derive(PartialEq)` implements this trait, with bounds that depend on the compiler's version.
DERIVED_MARKER = "std::marker::StructuralPartialEq for "

LOSSES = {
    Property.CONST_FN: "is no longer a `const fn`",
    Property.VARIANT_IMPORTS: "its variants cannot be imported; use `pub use New as Old`",
    Property.CONSTRUCTOR: "is no longer a constructor; if renamed, use `pub use New as Old`",
    Property.EXHAUSTIVE: "became `#[non_exhaustive]`, or has a private field",
    Property.DYN_COMPATIBLE: "is no longer dyn compatible",
    Property.IMPL: "is no longer implemented",
}
ADDITIONS = {
    Property.EXHAUSTIVE: "was added to an exhaustive type",
    Property.REQUIRED: "is a new required item",
}


class Break(NamedTuple):
    # The path in the older listing.
    item: str
    problem: str


def find_breaks(old: Listing, new: Listing) -> list[Break]:
    found = {
        Break(without_braces(item), without_braces(problem))
        for item, problem in differences(old, new)
    }
    # That an item is missing says everything about it.
    missing = {item for item, problem in found if problem == "is missing"}
    return sorted(one for one in found if one.problem == "is missing" or one.item not in missing)


def differences(old: Listing, new: Listing) -> Iterator[tuple[str, str]]:
    names = current_names(old, new)
    for (subject, property), before in old.items():
        # Either the type's path is reported as missing, or the type had no exported path.
        if not all(name in names for name in NAME.findall(subject)):
            continue
        # Types that are local to a function all have this name, and no program can use them.
        if subject.endswith(" for _"):
            continue
        after = new.get((rename(subject, names), property))
        if after is None:
            yield subject, LOSSES.get(property, "is missing")
        elif property in ADDITIONS:
            for member in set(after.split()) - set(before.split()):
                yield f"{subject}::{member}", ADDITIONS[property]
        elif subject.startswith(DERIVED_MARKER):
            continue
        elif not matches(before, after, names):
            yield subject, f"changed from `{rename(before, names)}` to `{after}`"


def current_names(old: Listing, new: Listing) -> dict[str, str]:
    """Maps the older names of types and traits to the newer ones."""
    names: dict[str, str] = {}
    for (path, property), name in old.items():
        if property == Property.TYPE and NAME.fullmatch(name) and (path, property) in new:
            names.setdefault(name, new[path, property])
    return names


def matches(before: str, after: str, names: Mapping[str, str]) -> bool:
    """A type that had no exported path matches any of the workspace's types."""
    if rename(before, names) == after:
        return True
    pattern = ""
    for part in NAME.split(before):
        is_unknown = NAME.fullmatch(part) and part not in names
        pattern += NAME.pattern if is_unknown else re.escape(names.get(part, part))
    return re.fullmatch(pattern, after) is not None


def rename(text: str, names: Mapping[str, str]) -> str:
    return NAME.sub(lambda match: names.get(match[0], match[0]), text)


def without_braces(text: str) -> str:
    return NAME.sub(lambda match: match[0][1:-1], text)
