"""Finds items in rustdoc's JSON, and follows re-exports within and across crates."""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from rustdoc import Json

TYPE_KINDS = {"struct", "enum", "union", "trait"}
NAMESPACES = {"function": "value", "constant": "value", "static": "value", "macro": "macro"}


@dataclass(frozen=True)
class Item:
    """An item of a crate. For a third-party item, only the kind and the path are known."""

    crate: "Crate"
    id: int

    @property
    def is_third_party(self) -> bool:
        return str(self.id) not in self.crate.index or self.json["crate_id"] != 0

    @property
    def json(self) -> Json:
        return self.crate.index[str(self.id)]

    @property
    def name(self) -> str:
        return str(self.json["name"])

    @property
    def kind(self) -> str:
        if str(self.id) not in self.crate.index:
            return str(self.crate.paths[str(self.id)]["kind"])
        return str(next(iter(self.json["inner"])))

    @property
    def inner(self) -> Any:
        """The properties that are specific to the item's kind."""
        return self.json["inner"][self.kind]

    @property
    def definition_path(self) -> list[str]:
        return list(self.crate.paths[str(self.id)]["path"])

    @property
    def is_public(self) -> bool:
        """Variants, impls and the members of traits have no visibility of their own."""
        return self.json["visibility"] in ("public", "default")

    def children(self, ids: Iterable[int | None]) -> list["Item"]:
        """Looks up the public members."""
        known = (id for id in ids if id is not None and str(id) in self.crate.index)
        return [item for id in known if (item := Item(self.crate, id)).is_public]


class Crate:
    def __init__(self, json: Json, definitions: dict[tuple[str, ...], Item]) -> None:
        """Adds the crate's items to `definitions`, which all crates of a workspace share."""
        self.index: dict[str, Json] = json["index"]
        self.paths: dict[str, Json] = json["paths"]
        self.root = Item(self, json["root"])
        self.definitions = definitions
        for id, summary in self.paths.items():
            if summary["crate_id"] == 0 and id in self.index:
                definitions[summary["kind"], *summary["path"]] = Item(self, int(id))

    def resolve(self, id: int) -> Item:
        """Returns the item in the crate that defines it, if that is part of the workspace."""
        item = Item(self, id)
        if not item.is_third_party:
            return item
        return self.definitions.get((item.kind, *item.definition_path), item)

    def items(self) -> Iterator[Item]:
        return iter(self.root.children(map(int, self.index)))

    def hide_internal_items(self) -> None:
        """Makes private what is documented as no part of the API, which may be the whole crate."""
        for item in self.index.values():
            if re.search(r"[Nn]o\s+part\s+of\s+the\s+API", item["docs"] or ""):
                item["visibility"] = "crate"


def load_crates(documents: Iterable[Json]) -> list[Crate]:
    definitions: dict[tuple[str, ...], Item] = {}
    return [Crate(document, definitions) for document in documents]


def exports(module: Item, importers: tuple[Item, ...] = ()) -> dict[tuple[str, str], Item]:
    """Returns what can be imported from a module or an enum, by name and namespace."""
    by_glob: dict[tuple[str, str], Item] = {}
    by_name: dict[tuple[str, str], Item] = {}
    for item in module.children(module.inner["variants" if module.kind == "enum" else "items"]):
        if item.kind != "use":
            if item.kind != "impl":
                by_name[item.name, NAMESPACES.get(item.kind, "type")] = item
            continue
        target = item.crate.resolve(item.inner["id"])
        if not item.inner["is_glob"]:
            by_name[item.inner["name"], NAMESPACES.get(target.kind, "type")] = target
        elif not target.is_third_party and target not in importers:
            by_glob |= exports(target, (*importers, module))
    return by_glob | by_name


def exported_paths(
    module: Item, path: str, parents: tuple[Item, ...] = ()
) -> Iterator[tuple[str, Item]]:
    """Yields every path below a module, with the item that it names."""
    yield path, module
    if module.is_third_party or module in parents:
        return
    for (name, _), item in exports(module).items():
        if item.kind == "module":
            yield from exported_paths(item, f"{path}::{name}", (*parents, module))
        else:
            yield f"{path}::{name}", item
