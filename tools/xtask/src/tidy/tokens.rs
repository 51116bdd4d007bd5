//! Rust source as token trees, so that checks are not misled by comments and strings.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::{Result, anyhow};
use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};

/// The text of every Rust file, by its path relative to the workspace root.
pub(super) type Sources = BTreeMap<PathBuf, String>;

/// Tokenizes `file`. Returns `None` if there is no such file.
pub(super) fn parse(file: &Path, sources: &Sources) -> Result<Option<Vec<TokenTree>>> {
    let Some(text) = sources.get(file) else { return Ok(None) };
    let stream: TokenStream =
        text.parse().map_err(|error| anyhow!("tokenize {}: {error}", file.display()))?;
    Ok(Some(stream.into_iter().collect()))
}

pub(super) fn children(group: &Group) -> Vec<TokenTree> {
    group.stream().into_iter().collect()
}

pub(super) fn is_ident(token: &TokenTree, name: &str) -> bool {
    matches!(token, TokenTree::Ident(ident) if ident == name)
}

pub(super) fn is_punct(token: &TokenTree, character: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == character)
}

/// Returns all identifiers in source order, including those in nested groups.
pub(super) fn identifiers(tokens: &[TokenTree]) -> Vec<String> {
    let of_token = |token: &TokenTree| match token {
        TokenTree::Ident(ident) => vec![ident.to_string()],
        TokenTree::Group(group) => identifiers(&children(group)),
        TokenTree::Punct(_) | TokenTree::Literal(_) => Vec::new(),
    };
    tokens.iter().flat_map(of_token).collect()
}

/// If `tokens` start with an outer attribute, returns its text without spaces, and the rest.
pub(super) fn split_attribute(tokens: &[TokenTree]) -> Option<(String, &[TokenTree])> {
    let [hash, TokenTree::Group(group), rest @ ..] = tokens else { return None };
    is_punct(hash, '#').then(|| (group.stream().to_string().replace(' ', ""), rest))
}

/// Removes the items, fields and statements that are marked `#[cfg(test)]`. Not recursive.
pub(super) fn without_test_items(tokens: &[TokenTree]) -> Vec<TokenTree> {
    let mut kept = Vec::new();
    let mut rest = tokens;
    while let [first, tail @ ..] = rest {
        rest = match split_attribute(rest) {
            Some((text, item)) if text == "cfg(test)" || text.starts_with("cfg(all(test,") => {
                skip_item(item)
            }
            _ => {
                kept.push(first.clone());
                tail
            }
        };
    }
    kept
}

/// Returns the tokens after the first item. A comma ends a field, but not an item with generics.
fn skip_item(tokens: &[TokenTree]) -> &[TokenTree] {
    const KEYWORDS: [&str; 9] =
        ["const", "enum", "fn", "impl", "let", "static", "struct", "trait", "type"];
    let mut is_field = true;
    let end = tokens.iter().position(|token| {
        is_field &= !KEYWORDS.iter().any(|keyword| is_ident(token, keyword));
        is_punct(token, ';')
            || (is_field && is_punct(token, ','))
            || matches!(token, TokenTree::Group(group) if group.delimiter() == Delimiter::Brace)
    });
    end.map_or(&[], |end| &tokens[end + 1..])
}

/// The part of a file that belongs to the product: no tool, and no test.
pub(super) fn product_code<'a>(file: &Path, text: &'a str) -> &'a str {
    let is_test =
        file.iter().any(|part| part == "tests") || file.to_string_lossy().ends_with("tests.rs");
    if is_test || file.starts_with("tools") {
        return "";
    }
    text.split("\n#[cfg(test)]\nmod tests {").next().unwrap_or_default()
}
