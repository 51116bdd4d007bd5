//! Serializes a set as a list of strings, through `Display` and `FromStr`.

use std::{collections::BTreeSet, fmt::Display, str::FromStr};

use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};

pub(crate) fn serialize<T: Display, S: Serializer>(
    items: &BTreeSet<T>,
    to: S,
) -> Result<S::Ok, S::Error> {
    to.collect_seq(items.iter().map(ToString::to_string))
}

pub(crate) fn deserialize<'de, T, D>(from: D) -> Result<BTreeSet<T>, D::Error>
where
    T: FromStr<Err: Display> + Ord,
    D: Deserializer<'de>,
{
    let items = Vec::<String>::deserialize(from)?;
    items.iter().map(|item| item.parse().map_err(D::Error::custom)).collect()
}
