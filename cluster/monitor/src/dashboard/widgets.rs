//! The elements that several sections of the page use.

use maud::{Html, html};

pub(super) fn usage_bar(total: u64, free: u64) -> Html {
    let used = total.saturating_sub(free);
    html! { progress.full[free < total / 10] value=(used) max=(total.max(1)) aria-label="used space" {} }
}

/// A card with a table. On a narrow screen each cell shows its column's name.
pub(super) fn table(
    id: &str,
    title: &str,
    columns: &[&str],
    rows: &[Vec<Html>],
    empty: &str,
) -> Html {
    html! {
        section.card id=(id) {
            h2 { (title) }
            @if rows.is_empty() { p.muted { (empty) } } @else {
                table {
                    thead { tr { @for column in columns { th { (column) } } } }
                    tbody {
                        @for row in rows {
                            tr { @for (column, cell) in columns.iter().zip(row) { td data-column=(column) { (cell) } } }
                        }
                    }
                }
            }
        }
    }
}
