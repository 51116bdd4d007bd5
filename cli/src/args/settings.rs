//! The arguments of the commands that change the weights and rates of the block servers.

use clap::Args;

use super::Cluster;

#[derive(Args, Debug)]
pub(crate) struct Reweight {
    #[command(flatten)]
    pub(crate) cluster: Cluster,
    /// Only show what would move.
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Rates {
    #[command(flatten)]
    pub(crate) cluster: Cluster,
    /// Limit on the data that each block server copies to others, such as 50MB/s; or `unlimited`; or
    /// `default` for `repair_rate` of the coordinators' files.
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    pub(crate) repair: Option<Rate>,
    /// Limit on the data that each block server reads for a scrub; or `unlimited`; or `default` for
    /// `scrub.rate` of its file.
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    pub(crate) scrub: Option<Rate>,
}

/// A value of [`blockstore::map::Rates`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate(pub(crate) Option<u64>);

/// The value of `--weight`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Weight {
    Fixed(u32),
    BySize,
}

/// A rate below this one is almost certainly a number that lacks its unit.
const MIN_RATE: u64 = 10_000;

fn parse_rate(text: &str) -> Result<Rate, String> {
    match text {
        "default" => Ok(Rate(None)),
        "unlimited" => Ok(Rate(Some(0))),
        _ => match client::units::parse_rate(text)? {
            rate if rate >= MIN_RATE => Ok(Rate(Some(rate))),
            _ => Err("write a rate of at least 10kB/s, `unlimited` or `default`".to_owned()),
        },
    }
}

pub(super) fn parse_weight(text: &str) -> Result<Weight, String> {
    match text.parse() {
        Ok(weight) if weight > 0 => Ok(Weight::Fixed(weight)),
        _ if text == "auto" => Ok(Weight::BySize),
        _ => Err("write a number above zero, or `auto`".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::{Rate, Weight, parse_rate, parse_weight};

    #[test]
    fn rates_and_weights_have_names() {
        assert_eq!(parse_rate("50MB/s"), Ok(Rate(Some(50_000_000))));
        assert_eq!(parse_rate("unlimited"), Ok(Rate(Some(0))));
        assert_eq!(parse_rate("default"), Ok(Rate(None)));
        assert!(parse_rate("0").is_err() && parse_rate("50").is_err());
        assert_eq!(parse_weight("auto"), Ok(Weight::BySize));
        assert_eq!(parse_weight("7"), Ok(Weight::Fixed(7)));
        assert!(parse_weight("0").is_err());
    }
}
