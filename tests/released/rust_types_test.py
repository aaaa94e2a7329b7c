"""Gives rust_types.py each kind of change in a tiny crate. A case is a module, where «old¦new» marks the change."""

import re
import tempfile
import unittest
from pathlib import Path

from rust_types import breaks, facts, read, rustdoc, written

KIND = "pub trait K { type V; } impl K for u8 { type V = u8; } impl K for i8 { type V = u8; } impl K for () { type V = (); }"
BREAKS = {
    "removed": "«pub fn f() {}¦»",
    "private": "pub«¦(crate)» struct S;",
    "hidden": "#[doc(hidden)] pub fn f(«¦_: u8») {}",
    "second_path": "pub struct S; «pub use self::S as T;¦pub struct T;»",
    "argument": "pub fn f(_: &«¦mut» u8) {}",
    "result": "pub fn f() -> Result<(), «String¦u8»> { Ok(()) }",
    "namesake": "pub fn f(_: std::«io¦fmt»::Error) {}",
    "lifetime": "pub fn f(_: &«¦'static» u8) {}",
    "asynchronous": "pub «¦async» fn f() {}",
    "not_safe": "pub «¦unsafe» fn f() {}",
    "not_constant": "pub «const¦» fn f() {}",
    "constant": "pub const C: «u8¦u16» = 0;",
    "alias": "type A = «u8¦u16»; pub fn f(_: A) {}",
    "method": "pub struct S; impl S { pub«¦(crate)» fn f() {} }",
    "receiver": "pub struct S; impl S { pub fn f(«&¦»self) {} }",
    "field_type": "pub struct S { pub a: «u8¦Option<u8>», b: u8 }",
    "projection": KIND + "pub struct S(pub <«u8¦()» as K>::V);",
    "new_field": "pub struct S { pub a: u8, «¦pub b: u8» }",
    "new_private_field": "pub struct S { pub a: u8, «¦b: u8» }",
    "open_struct": "«¦#[non_exhaustive]» pub struct S;",
    "open_enum": "«¦#[non_exhaustive]» pub enum E { A }",
    "new_variant": "pub enum E { A, «¦B» }",
    "lost_variant": "#[non_exhaustive] pub enum E { A, «B¦» }",
    "variant_field": "pub enum E { A { a: u8, «¦b: u8» } }",
    "discriminant": "pub enum E { «A, B¦B, A» }",
    "bound": "pub fn f<T«¦: Send»>(_: T) {}",
    "block_bound": "pub struct S<T>(T); impl<T«¦: Send»> S<T> { pub fn f() {} }",
    "opaque": "pub fn f() -> impl Sized «+ Send¦» {}",
    "derived": "«#[derive(Clone)]¦» pub struct S;",
    "foreign_impl": "pub trait T {} «impl T for u8 {}¦»",
    "blanket_impl": "pub trait T {} impl<A«¦: Copy»> T for A {}",
    "associated": "pub trait T { type A; } impl T for fn() { type A = «u8¦u16»; }",
    "send": "pub struct S(std::«sync::Arc¦rc::Rc»<u8>);",
    "unwind": "pub struct S(«u8¦Box<dyn Send + Sync>»);",
    "required": "pub trait T { «¦fn f(&self);» }",
    "lost_default": "pub trait T { fn f(&self)« {}¦;» }",
    "supertrait": "pub trait T«¦: Send» {}",
    "not_dyn": "pub trait T { «¦fn f<A>(&self) {}» }",
    "unnamed_type": "mod m { pub struct H { pub a: «u8¦u16» } } pub struct S(pub m::H);",
    "named_by_alias": "mod m { pub struct H { «¦pub a: u8» } } pub type A = m::H;",
    "macro_rule": "#[macro_export] macro_rules! macro_rule { ($a:«expr¦ident») => {}; }",
}
COMPATIBLE = {
    "moved": "«pub struct S;¦pub mod m { pub struct R; } pub use m::R as S;» pub fn f(_: S) {}",
    "moved_module": "«¦pub mod a {» pub mod m { pub struct S; } «¦} mod old { pub use super::a::m; } pub use old::*;»",
    "added": "«¦pub fn f() {} #[derive(Clone)]» pub struct S; «¦impl S { pub fn f() {} }»",
    "grown": "pub struct S { a: u8, «¦pub b: u8» } #[non_exhaustive] pub enum E { A, «¦B» }",
    "provided": "pub trait T { «¦fn f(&self) {}» }",
    "respelled": "pub fn f«<A: Send>(a: A)¦<B>(b: B) where B: Send» {}",
    "own_name": "pub struct S; impl S { pub «¦const» fn f() -> «S¦Self» { S } }",
    "same_alias": "pub type A<T> = Vec<T>; pub fn f(_: «Vec¦A»<u8>) {}",
    "same_projection": KIND + "pub struct S(pub <«u8¦i8» as K>::V);",
    "renamed": "mod m { pub struct «H¦I» { «¦pub a: u8» } } «¦pub fn a(_: m::I) {}» pub fn f(_: m::«H¦I») {}",
    "only_its_own_name": KIND
    + "mod m { pub struct H { «¦pub a: u8» } impl super::K for H { type V = H; } } pub fn f(_: m::H) {}",
    "more_rules": "#[macro_export] macro_rules! more_rules { () => {}; «¦(a) => {};» }",
}


def versions_of(cases):
    code = "\n".join(f"pub mod {name} {{ {code} }}" for name, code in cases.items())
    with tempfile.TemporaryDirectory() as folder:
        source = Path(folder, "lib.rs")
        for side in (r"\1", r"\2"):
            source.write_text(re.sub("«(.*?)¦(.*?)»", side, code))
            yield rustdoc(source)


def compare(old, new, old_features=None, new_features=None):
    released = read(written(facts(old, old_features or {}, {})))
    return breaks(released, facts(new, new_features or {}, {}, released))


class Comparison(unittest.TestCase):
    def test_each_break_is_found(self):
        old, new = versions_of(BREAKS)
        self.assertEqual(compare(old, old), [])
        found = "\n".join(compare(old, new))
        self.assertEqual([name for name in BREAKS if not re.search(rf"\b{name}(::|!)", found)], [])

    def test_moves_and_additions_pass_but_no_lost_feature(self):
        old, new = versions_of(COMPATIBLE)
        features = {"default": ["a"], "a": ["dep:x"], "b": []}
        self.assertEqual(compare(old, new, features, features | {"a": [], "c": []}), [])
        lost = compare(old, new, features, {"default": [], "a": []})
        self.assertEqual(lost, ["feature b has lost: b", "feature default has lost: a"])


if __name__ == "__main__":
    unittest.main()
