//! Takes the place of `#[test]` in `tests/main.rs`.
//!
//! Rust's own attribute gives a test no way to end early without a failure, except a `return` in the test itself. But
//! only the harness, many calls deeper, finds out that a program is missing.

use proc_macro::{Delimiter, Group, TokenStream, TokenTree};

/// Makes a usual test, whose body runs in `harness::skips::run_test`.
#[proc_macro_attribute]
pub fn test(_arguments: TokenStream, function: TokenStream) -> TokenStream {
    let mut signature = Vec::from_iter(function);
    let body = signature.pop().expect("a function ends with its body");
    let closure = followed_by("||", [body]);
    let call = followed_by(
        "crate::harness::skips::run_test",
        [group(Delimiter::Parenthesis, closure)],
    );
    signature.push(group(Delimiter::Brace, call));
    followed_by("#[::core::prelude::v1::test]", signature)
}

fn followed_by(code: &str, rest: impl IntoIterator<Item = TokenTree>) -> TokenStream {
    let mut tokens: TokenStream = code.parse().expect("the code has whole tokens");
    tokens.extend(rest);
    tokens
}

fn group(delimiter: Delimiter, tokens: TokenStream) -> TokenTree {
    Group::new(delimiter, tokens).into()
}
