"""Prints types and signatures so that different spellings of the same one give the same text.

Type aliases and `Self` are expanded, type parameters are numbered, bounds are sorted into a `where`
clause, and lifetimes other than 'static are left out. The workspace's own types and traits are
written in braces, so that a comparison can follow their renames.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from items import Crate, Item
from rustdoc import Json


def third_party_name(item: Item) -> str:
    """Leaves out inner modules, which are often private and change between versions."""
    crate, *rest = item.definition_path
    if crate in ("core", "alloc", "std"):
        return "::".join(["std", *rest[:-1][:1], *rest[-1:]])
    return "::".join([crate, *rest[-1:]])


def type_parameters(generics: Json) -> list[Json]:
    """Returns the type and const parameters, without those that stand for an `impl Trait`."""
    return [
        parameter
        for parameter in generics["params"]
        if "lifetime" not in parameter["kind"]
        and not parameter["kind"].get("type", {}).get("is_synthetic")
    ]


def angle_brackets(arguments: list[str]) -> str:
    return f"<{', '.join(arguments)}>" if arguments else ""


def join_bounds(bounds: Iterable[str]) -> str:
    """The workspace's traits keep their order, because sorting would depend on their names."""
    unique = dict.fromkeys(bounds)
    return " + ".join(sorted(unique, key=lambda bound: bound.partition("{")[0]))


@dataclass(frozen=True)
class Printer:
    crate: Crate
    # The name of each exported type and trait.
    names: Mapping[Item, str]
    # The text for each generic parameter that is in scope, and for `Self`.
    scope: Mapping[str, str] = field(default_factory=dict)

    def name(self, item: Item) -> str:
        if item.is_third_party:
            return third_party_name(item)
        return "{" + (self.names.get(item) or "::".join(item.definition_path)) + "}"

    def with_generics(self, generics: Json) -> "Printer":
        scope = dict(self.scope)
        for parameter in type_parameters(generics):
            scope[parameter["name"]] = f"T{len(scope.keys() - {'Self'})}"
        return replace(self, scope=scope)

    def with_self(self, text: str) -> "Printer":
        return replace(self, scope={**self.scope, "Self": text})

    def parameters(self, generics: Json) -> str:
        texts = []
        for parameter in type_parameters(generics):
            text = self.scope[parameter["name"]]
            if constant := parameter["kind"].get("const"):
                text = f"const {text}: {self.type(constant['type'])}"
            elif default := parameter["kind"]["type"]["default"]:
                text += f" = {self.type(default)}"
            texts.append(text)
        return angle_brackets(texts)

    def where_clause(self, generics: Json) -> str:
        bounds: defaultdict[str, list[Json]] = defaultdict(list)
        for parameter in type_parameters(generics):
            if kind := parameter["kind"].get("type"):
                bounds[self.scope[parameter["name"]]] += kind["bounds"]
        for predicate in generics["where_predicates"]:
            if bound := predicate.get("bound_predicate"):
                bounds[self.type(bound["type"])] += bound["bounds"]
        texts = [(subject, self.bounds(bounds[subject])) for subject in sorted(bounds)]
        clause = ", ".join(f"{subject}: {text}" for subject, text in texts if text)
        return f" where {clause}" if clause else ""

    def bounds(self, bounds: list[Json]) -> str:
        texts = []
        for bound in bounds:
            if trait := bound.get("trait_bound"):
                texts.append("?" * (trait["modifier"] == "maybe") + self.path(trait["trait"]))
            elif bound.get("outlives") == "'static":
                texts.append("'static")
        return join_bounds(texts)

    def function(self, function: Json) -> str:
        generics = function.get("generics", {"params": [], "where_predicates": []})
        printer = self.with_generics(generics)
        header = function["header"]
        inputs = function["sig"]["inputs"]
        texts = ["self: " * (name == "self") + printer.type(type) for name, type in inputs]
        keywords: str = "async " * header["is_async"] + "unsafe " * header["is_unsafe"]
        return (
            f"{keywords}fn{printer.parameters(generics)}({', '.join(texts)})"
            + printer.result(function["sig"]["output"])
            + printer.where_clause(generics)
        )

    def result(self, output: Json | None) -> str:
        text = self.type(output) if output else "()"
        return "" if text == "()" else f" -> {text}"

    def type(self, type: Json) -> str:
        ((kind, inner),) = type.items()
        match kind:
            case "resolved_path":
                return self.path(inner)
            case "primitive":
                # The listings have `!` under the name of its alias.
                return "std::convert::Infallible" if inner == "never" else str(inner)
            case "generic":
                return self.scope.get(inner, str(inner))
            case "tuple":
                return f"({', '.join(map(self.type, inner))}{',' * (len(inner) == 1)})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {self.scope.get(inner['len'], inner['len'])}]"
            case "borrowed_ref":
                lifetime = "'static " * (inner["lifetime"] == "'static")
                return f"&{lifetime}{'mut ' * inner['is_mutable']}{self.type(inner['type'])}"
            case "raw_pointer":
                return f"*{'mut' if inner['is_mutable'] else 'const'} {self.type(inner['type'])}"
            case "function_pointer":
                return self.function(inner)
            case "impl_trait":
                return f"impl {self.bounds(inner)}"
            case "dyn_trait":
                return f"dyn {join_bounds(self.path(one['trait']) for one in inner['traits'])}"
            case "qualified_path":
                return f"<{self.type(inner['self_type'])}>::{inner['name']}"
        raise ValueError(f"rustdoc wrote an unknown kind of type: {kind}")

    def path(self, path: Json) -> str:
        # The conditions of an automatic `Send` or `Sync` can mention a private type.
        if str(path["id"]) not in self.crate.paths:
            return "_"
        item = self.crate.resolve(path["id"])
        arguments = path["args"] or {}
        if call := arguments.get("parenthesized"):
            inputs = ", ".join(map(self.type, call["inputs"]))
            return f"{self.name(item)}({inputs}){self.result(call['output'])}"
        texts = self._arguments(arguments.get("angle_bracketed"))
        if item.kind == "type_alias" and not item.is_third_party:
            return self._expand_alias(item, texts)
        if self.name(item) == "std::io::Result":
            return f"std::result::Result<{texts[0]}, std::io::Error>"
        return self.name(item) + angle_brackets(texts)

    def _arguments(self, arguments: Any) -> list[str]:
        if not arguments:
            return []
        texts = []
        for argument in arguments["args"]:
            if "type" in argument:
                texts.append(self.type(argument["type"]))
            elif "const" in argument:
                expression = argument["const"]["expr"]
                texts.append(self.scope.get(expression, expression))
        for constraint in arguments["constraints"]:
            binding = constraint["binding"]
            if "equality" in binding:
                texts.append(f"{constraint['name']} = {self.type(binding['equality']['type'])}")
            else:
                texts.append(f"{constraint['name']}: {self.bounds(binding['constraint'])}")
        return texts

    def _expand_alias(self, alias: Item, arguments: list[str]) -> str:
        scope: dict[str, str] = {}
        printer = Printer(alias.crate, self.names, scope)
        for position, parameter in enumerate(type_parameters(alias.inner["generics"])):
            if position < len(arguments):
                scope[parameter["name"]] = arguments[position]
            else:
                scope[parameter["name"]] = printer.type(parameter["kind"]["type"]["default"])
        return printer.type(alias.inner["type"])
