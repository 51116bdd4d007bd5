//! The registry's copy of the latest usage report of each volume, which the dashboard shows.

use serde_json::Value;

use crate::{catalog::Catalog, error::Error};

/// One child for each volume.
const REPORTS: &str = "/cluster/usage";

/// Replaces the report of `volume`.
///
/// # Errors
/// If the registry is unreachable or refuses.
pub async fn store_usage_report(
    catalog: &Catalog,
    volume: &str,
    report: &Value,
) -> Result<(), Error> {
    catalog.update(REPORTS, volume, |_| Ok(report.clone())).await
}

/// The reports, each with its volume's name. Some of the volumes may have been deleted.
///
/// # Errors
/// If the registry is unreachable or refuses.
pub async fn usage_reports(catalog: &Catalog) -> Result<Vec<(String, Value)>, Error> {
    catalog.named(REPORTS).await
}
