"""Compares small crates before and after a change, with the real rustdoc."""

import json
import subprocess
import tempfile
import unittest
from pathlib import Path

from compare import find_breaks
from listing import list_exports, read_listing, write_listing
from rustdoc import document_crate


def list_crates(source, dependency, only_api=False):
    """Lists the crate `a`, which may use the crate `b`, and passes the listing through a file."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        (directory / "a.rs").write_text(source)
        arguments = [f"{directory}/a.rs", "--edition=2024"]
        documents = []
        if dependency:
            (directory / "b.rs").write_text(dependency)
            command = ["rustc", "b.rs", "--edition=2024", "--crate-type=lib", "--emit=metadata"]
            subprocess.run(command, cwd=directory, check=True)
            documents.append(document_crate([f"{directory}/b.rs", "--edition=2024"], {}))
            arguments.append(f"--extern=b={directory}/libb.rmeta")
        documents.append(document_crate(arguments, {}))
        write_listing(list_exports(map(json.loads, documents), only_api), directory / "listing")
        return read_listing(directory / "listing")


class Breaks(unittest.TestCase):
    def check(self, old, new, expected, dependency=None):
        """`expected` has a part of the message for each item that must be reported."""
        breaks = find_breaks(list_crates(old, None, only_api=True), list_crates(new, dependency))
        self.assertCountEqual([item for item, _ in breaks], expected, breaks)
        for item, problem in breaks:
            self.assertIn(expected[item], problem)

    def test_missing_paths(self):
        self.check(
            """pub mod m { pub struct Gone; }
            #[doc(hidden)] pub fn hidden() {}
            #[macro_export] macro_rules! gone { () => {} }
            pub struct S; impl S { pub fn method(&self) {} }
            pub enum E { Kept, Removed }""",
            """pub mod m {}
            pub struct S; impl S { fn method(&self) {} }
            pub enum E { Kept }""",
            dict.fromkeys(
                ["a::m::Gone", "a::hidden", "a::gone", "a::S::method", "a::E::Removed"], "missing"
            ),
        )

    def test_items_that_became_private(self):
        self.check(
            "pub mod m {} pub fn f() {} pub use f as g; pub struct S { pub a: u8 } pub fn h() {}",
            "mod m {} pub fn f() {} use f as g; pub struct S { a: u8 } pub(crate) fn h() {}",
            {"a::S": "private", **dict.fromkeys(["a::m", "a::g", "a::S::a", "a::h"], "missing")},
        )

    def test_internal_items_may_change(self):
        self.check("//! No part of the API.\npub struct Gone;", "", {})
        self.check(
            "/// No part of the API.\npub mod m { pub struct A; pub struct B; } pub use m::B;",
            "",
            {"a::B": "missing"},
        )

    def test_type_alias_instead_of_import(self):
        self.check(
            "pub enum Old { A } pub struct Id(pub u8);",
            "pub enum New { A } pub type Old = New; pub struct No(pub u8); pub type Id = No;",
            {"a::Old": "variants cannot be imported", "a::Id": "constructor"},
        )

    def test_added_variants(self):
        self.check(
            "pub enum E { A } #[non_exhaustive] pub enum Open { A }",
            "pub enum E { A, #[doc(hidden)] B } #[non_exhaustive] pub enum Open { A, B }",
            {"a::E::B": "added"},
        )

    def test_added_and_removed_fields(self):
        self.check(
            """pub struct S { pub removed: u8 } pub enum E { V { x: u8 } }
            pub struct Closed { pub x: u8 } pub struct Opaque { x: u8 }""",
            """pub struct S { pub added: u8 } pub enum E { V { x: u8, y: u8 } }
            pub struct Closed { pub x: u8, y: u8 } pub struct Opaque { x: u8, pub y: u8 }""",
            {
                "a::S::added": "added",
                "a::S::removed": "missing",
                "a::E::V::y": "added",
                "a::Closed": "private field",
            },
        )

    def test_changed_traits(self):
        self.check(
            "pub trait T { fn f(&self) {} } pub trait U {} pub trait V {}",
            """pub trait T { fn f(&self); fn g(&self); fn optional(&self) {} }
            pub trait U: Send {} pub trait V { fn generic<X>(&self) {} }""",
            {"a::T::f": "required", "a::T::g": "required", "a::U": "Send", "a::V": "dyn"},
        )

    def test_changed_types(self):
        self.check(
            """pub fn argument(_: u8) {} pub fn result() -> Vec<u8> { vec![] }
            pub fn bound<X>(_: X) {} pub const fn constant() {}
            pub struct S { pub x: u8 } pub const C: u8 = 0; pub type Alias = u8;
            pub mod m { pub struct S; } pub fn same_name(_: S) {}""",
            """pub fn argument(_: u16) {} pub fn result() -> Vec<u16> { vec![] }
            pub fn bound<X: Copy>(_: X) {} pub fn constant() {}
            pub struct S { pub x: u16 } pub const C: u16 = 0; pub type Alias = u16;
            pub mod m { pub struct S; } pub fn same_name(_: m::S) {}""",
            {
                "a::argument": "from `fn(u8)` to `fn(u16)`",
                "a::result": "Vec<u16>",
                "a::bound": "Copy",
                "a::constant": "const fn",
                "a::S::x": "u16",
                "a::C": "u16",
                "a::Alias": "u16",
                "a::same_name": "a::m::S",
            },
        )

    def test_lost_impls(self):
        self.check(
            "#[derive(Clone)] pub struct S(u8); pub trait T {} impl T for u8 {}",
            "pub struct S(*const u8); pub trait T {}",
            dict.fromkeys(
                [
                    "std::clone::Clone for a::S",
                    "std::marker::Send for a::S",
                    "std::marker::Sync for a::S",
                    "a::T for u8",
                ],
                "no longer implemented",
            ),
        )

    def test_new_non_exhaustive(self):
        self.check(
            "pub struct S { pub x: u8 } pub enum E { A } pub enum F { V { x: u8 } }",
            """#[non_exhaustive] pub struct S { pub x: u8 } #[non_exhaustive] pub enum E { A }
            pub enum F { #[non_exhaustive] V { x: u8 } }""",
            dict.fromkeys(["a::S", "a::E", "a::F::V"], "non_exhaustive"),
        )

    def test_type_without_a_path(self):
        self.check(
            """mod m { pub struct Old; }
            pub fn renamed(_: m::Old) {} pub fn changed(_: m::Old) {}""",
            """mod m { pub struct New; }
            pub fn renamed(_: m::New) {} pub fn changed(_: Box<m::New>) {}""",
            {"a::changed": "Box"},
        )

    def test_move_to_another_crate(self):
        self.check(
            """pub mod m { pub enum Old { A } impl Old { pub fn kept() {} pub fn gone() {} } }
            pub fn f(_: m::Old) {}""",
            """#[doc(hidden)] pub mod m { pub use b::m::*; pub use b::m::New as Old; }
            pub fn f(_: b::m::New) {}""",
            {"a::m::Old::gone": "missing"},
            dependency="""mod inner { pub enum New { A } impl New { pub fn kept() {} } }
            pub mod m { pub use crate::inner::New; }""",
        )

    def test_other_spellings_are_no_breaks(self):
        self.check(
            """pub struct Old<X> { pub x: X }
            impl<X> Old<X> { pub fn same(self) -> Old<X> { self } }
            pub fn f<'a, X: Send + Copy>(x: &'a X) -> Result<&'a X, u8> { Ok(x) }
            pub trait T { fn f(&self); }""",
            """pub struct New<Y> { pub x: Y } #[doc(hidden)] pub type Old<Z> = New<Z>;
            impl<Y> New<Y> { pub fn same(self) -> Self { self } pub fn added() {} }
            pub type Outcome<V, E = u8> = Result<V, E>;
            pub fn f<Y>(y: &Y) -> Outcome<&Y> where Y: Copy + Send { Ok(y) }
            pub trait T { fn f(&self) {} }""",
            {},
        )
