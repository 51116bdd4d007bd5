"""Lists everything about a workspace's exported items that a program can rely on."""

import lzma
from collections.abc import Iterable, Iterator
from enum import StrEnum
from pathlib import Path

from items import TYPE_KINDS, Item, exported_paths, load_crates
from rustdoc import Json
from signatures import Printer, angle_brackets, type_parameters

# Stable Rust cannot name these traits.
UNSTABLE_TRAITS = {"std::marker::Freeze", "std::marker::UnsafeUnpin", "std::clone::TrivialClone"}


class Property(StrEnum):
    """What an entry of a listing says about its subject."""

    MODULE = "module"
    MACRO = "macro"
    # The type or trait that a path names.
    TYPE = "type"
    # The signature of a function, or the type of a constant or a static.
    VALUE = "value"
    CONST_FN = "const fn"
    # A type alias has neither of these two.
    VARIANT_IMPORTS = "variant imports"
    CONSTRUCTOR = "constructor"
    # The kind and the generic parameters of a type, a trait or a variant.
    DEFINITION = "definition"
    FIELD = "field"
    # All variants or fields, if a program may list them without a wildcard.
    EXHAUSTIVE = "exhaustive"
    # The items of a trait that have no default.
    REQUIRED = "required"
    DYN_COMPATIBLE = "dyn compatible"
    IMPL = "impl"


Listing = dict[tuple[str, Property], str]
Entry = tuple[str, Property, str]


def write_listing(listing: Listing, file: Path) -> None:
    lines = sorted("\t".join((*key, value)) + "\n" for key, value in listing.items())
    file.write_bytes(lzma.compress("".join(lines).encode()))


def read_listing(file: Path) -> Listing:
    rows = (line.split("\t") for line in lzma.decompress(file.read_bytes()).decode().splitlines())
    return {(subject, Property(property)): value for subject, property, value in rows}


def list_exports(documents: Iterable[Json], only_api: bool = False) -> Listing:
    crates = load_crates(documents)
    for crate in crates if only_api else ():
        crate.hide_internal_items()
    roots = [crate.root for crate in crates if crate.root.is_public]
    paths = [pair for root in roots for pair in exported_paths(root, root.name)]
    names = preferred_names(paths)
    entries: list[Entry] = []
    for path, item in paths:
        entries += path_entries(path, item, Printer(item.crate, names))
    for crate in crates:
        printer = Printer(crate, names)
        for item in crate.items():
            if item.kind == "impl":
                entries += impl_entries(item, printer)
            elif item.kind in TYPE_KINDS and not item.is_third_party:
                entries += definition_entries(item, printer)
    return {(subject, property): value for subject, property, value in entries}


def preferred_names(paths: list[tuple[str, Item]]) -> dict[Item, str]:
    """Names each type and trait by its shortest path, in its own crate and with its own name."""

    def rank(pair: tuple[str, Item]) -> tuple[bool, bool, int, str]:
        path, item = pair
        parts = path.split("::")
        return parts[0] != item.crate.root.name, parts[-1] != item.name, len(parts), path

    types = [pair for pair in paths if pair[1].kind in TYPE_KINDS and not pair[1].is_third_party]
    return {item: path for path, item in sorted(types, key=rank, reverse=True)}


def path_entries(path: str, item: Item, printer: Printer) -> Iterator[Entry]:
    if item.kind in ("module", "macro"):
        yield path, Property(item.kind), ""
    elif item.is_third_party or item.kind in (*TYPE_KINDS, "variant"):
        yield path, Property.TYPE, printer.name(item)
        if item.kind == "enum":
            yield path, Property.VARIANT_IMPORTS, ""
        elif item.kind == "struct" and not item.is_third_party:
            shape, _, is_exhaustive = fields_of(item)
            if shape != "named" and is_exhaustive:
                yield path, Property.CONSTRUCTOR, ""
    elif item.kind == "type_alias":
        printer = printer.with_generics(item.inner["generics"])
        # An alias that only passes its parameters on is another name for the type.
        parameters = angle_brackets(list(printer.scope.values()))
        yield path, Property.TYPE, printer.type(item.inner["type"]).removesuffix(parameters)
    else:
        yield from value_entries(path, item, printer)


def value_entries(subject: str, item: Item, printer: Printer, where: str = "") -> Iterator[Entry]:
    if item.kind == "function":
        yield subject, Property.VALUE, printer.function(item.inner) + where
        if item.inner["header"]["is_const"]:
            yield subject, Property.CONST_FN, ""
    else:
        keyword = "static" if item.kind == "static" else "const"
        # In the type of a constant, a reference without a lifetime is 'static too.
        type = printer.type(item.inner["type"]).replace("&'static ", "&")
        yield subject, Property.VALUE, f"{keyword} {type}{where}"


def definition_entries(item: Item, printer: Printer) -> Iterator[Entry]:
    name = printer.name(item)
    generics = item.inner["generics"]
    printer = printer.with_generics(generics)
    header = item.kind + printer.parameters(generics)
    if item.kind == "trait":
        supertraits = printer.bounds(item.inner["bounds"])
        header = "unsafe " * item.inner["is_unsafe"] + header + f": {supertraits}".rstrip(": ")
        yield from trait_entries(name, item, printer)
    else:
        arguments = [printer.scope[parameter["name"]] for parameter in type_parameters(generics)]
        printer = printer.with_self(name + angle_brackets(arguments))
        members = enum_entries if item.kind == "enum" else field_entries
        yield from members(name, item, printer)
    yield name, Property.DEFINITION, header + printer.where_clause(generics)


def enum_entries(name: str, enum: Item, printer: Printer) -> Iterator[Entry]:
    variants = enum.children(enum.inner["variants"])
    if "non_exhaustive" not in enum.json["attrs"]:
        yield name, Property.EXHAUSTIVE, " ".join(variant.name for variant in variants)
    for variant in variants:
        shape, _, _ = fields_of(variant)
        yield f"{name}::{variant.name}", Property.DEFINITION, f"{shape} variant"
        yield from field_entries(f"{name}::{variant.name}", variant, printer)


def field_entries(name: str, item: Item, printer: Printer) -> Iterator[Entry]:
    _, fields, is_exhaustive = fields_of(item)
    if is_exhaustive:
        yield name, Property.EXHAUSTIVE, " ".join(field.name for field in fields)
    for field in fields:
        yield f"{name}::{field.name}", Property.FIELD, printer.type(field.inner)


def fields_of(item: Item) -> tuple[str, list[Item], bool]:
    """Returns the shape of a struct or a variant, its public fields, and if they are exhaustive."""
    may_be_exhaustive = "non_exhaustive" not in item.json["attrs"]
    kind = item.inner.get("kind", {"union": item.inner})
    if isinstance(kind, str):
        return "unit", [], may_be_exhaustive
    ((shape, inner),) = kind.items()
    shape, ids = ("tuple", inner) if shape == "tuple" else ("named", inner["fields"])
    fields = item.children(ids)
    return shape, fields, may_be_exhaustive and len(fields) == len(ids)


def trait_entries(name: str, trait: Item, printer: Printer) -> Iterator[Entry]:
    required = []
    for item in trait.children(trait.inner["items"]):
        subject = f"{name}::{item.name}"
        if item.kind == "assoc_type":
            yield subject, Property.DEFINITION, f"type: {printer.bounds(item.inner['bounds'])}"
        else:
            yield from value_entries(subject, item, printer)
        default = {"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[item.kind]
        if not item.inner[default]:
            required.append(item.name)
    yield name, Property.REQUIRED, " ".join(required)
    if trait.inner["is_dyn_compatible"]:
        yield name, Property.DYN_COMPATIBLE, ""


def impl_entries(item: Item, printer: Printer) -> Iterator[Entry]:
    impl = item.inner
    # rustdoc repeats a blanket impl for each type to which it applies.
    if impl["blanket_impl"] or impl["is_negative"]:
        return
    printer = printer.with_generics(impl["generics"])
    type = printer.type(impl["for"])
    printer = printer.with_self(type)
    where = printer.where_clause(impl["generics"])
    members = item.children(impl["items"])
    if impl["trait"] is None:
        for member in members:
            yield from value_entries(f"{type}::{member.name}", member, printer, where)
    elif (trait := printer.path(impl["trait"])) not in UNSTABLE_TRAITS:
        types = sorted(
            f"type {member.name} = {printer.type(member.inner['type'])};"
            for member in members
            if member.kind == "assoc_type"
        )
        yield f"{trait} for {type}", Property.IMPL, (" ".join(types) + where).strip()
