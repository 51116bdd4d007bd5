//! A reducer and combiner that removes duplicate values of each key.

use crate::{
    api::{Emitter, Raw, Reducer, Values},
    error::Error,
};

/// Returns the distinct values, sorted.
fn distinct(values: &mut Values<'_, Raw>) -> Result<Vec<Vec<u8>>, Error> {
    let mut names: Vec<Vec<u8>> = Vec::new();
    let mut sorted = 0;
    while let Some(value) = values.next()? {
        // Most duplicates are adjacent.
        if names.last().is_some_and(|last| last == value) {
            continue;
        }
        names.push(value.to_vec());
        if names.len() > 2 * sorted + 1024 {
            names.sort_unstable();
            names.dedup();
            sorted = names.len();
        }
    }
    names.sort_unstable();
    names.dedup();
    Ok(names)
}

/// A file's name for a list. Spaces, control characters and `%` are written as in a URL.
pub(super) fn listed_name(path: &str) -> Vec<u8> {
    let mut name = Vec::new();
    for &byte in fs::path::unescape(path).iter() {
        if byte.is_ascii_control() || b" %".contains(&byte) {
            name.extend(percent_encoding::percent_encode_byte(byte).bytes());
        } else {
            name.push(byte);
        }
    }
    name
}

/// How the distinct values of a key are emitted.
#[derive(Clone)]
pub(super) enum Distinct {
    /// One record per value.
    Once,
    /// One record with all values, separated by spaces.
    Listed,
}

impl Reducer for Distinct {
    type Key = Raw;
    type Value = Raw;
    type OutKey = Raw;
    type OutValue = Raw;

    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut Values<'_, Raw>,
        out: &mut Emitter<'_, Raw, Raw>,
    ) -> Result<(), Error> {
        let values = distinct(values)?;
        match self {
            Self::Once => values.iter().try_for_each(|value| out.emit(key, value)),
            Self::Listed => out.emit(key, &values.join(&b' ')),
        }
    }
}
