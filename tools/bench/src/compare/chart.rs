//! Draws Plumeria's speed relative to its peers as an SVG bar chart on a logarithmic scale.

use maud::{Html, html};

use super::{
    results::{Kind, Measurement, System},
    table::format_value,
};

/// Each panel's reference system, and the x coordinate at which both are equally fast.
const PANELS: [(System, f64); 5] = [
    (System::MooseFs, 510.0),
    (System::CephFs, 770.0),
    (System::JuiceFs, 1030.0),
    (System::JuiceFsOnS3, 1290.0),
    (System::Bindfs, 1550.0),
];
const WIDTH: usize = 1700;
const MARGIN: usize = 16;
const LABEL_RIGHT: usize = 385;
const HEADER_HEIGHT: usize = 56;
const SECTION_HEADER_HEIGHT: usize = 48;
const ROW_HEIGHT: usize = 19;
/// The length of a bar for a factor of ten.
const DECADE_WIDTH: f64 = 50.0;
/// The ratios with a grid line. Longer bars are cut at the outermost lines.
const GRID: [f64; 5] = [0.01, 0.1, 1.0, 10.0, 100.0];
const FASTER: &str = "#2166ac";
const SLOWER: &str = "#d6604d";

/// Draws the measurements of each section below its title.
pub(super) fn render(tables: &[(&str, Vec<Measurement>)]) -> String {
    let mut height = HEADER_HEIGHT;
    let mut sections = Vec::new();
    for (title, measurements) in tables {
        let is_compared = |one: &&Measurement| {
            one.row.kind != Kind::Errors && PANELS.iter().any(|panel| one.speed(panel.0).is_some())
        };
        let rows: Vec<_> = measurements.iter().filter(is_compared).collect();
        if !rows.is_empty() {
            sections.push(draw_section(title, &rows, height));
            height += SECTION_HEADER_HEIGHT + rows.len() * ROW_HEIGHT + MARGIN;
        }
    }
    let chart = html! {
        svg xmlns="http://www.w3.org/2000/svg" viewBox={ "0 0 " (WIDTH) " " (height) }
            width=(WIDTH) height=(height) font-family="Helvetica, Arial, sans-serif" font-size="12"
            fill="#222" {
            rect width=(WIDTH) height=(height) fill="#fff" {}
            text x=(MARGIN) y="26" font-size="16" font-weight="bold" { "Plumeria's relative speed" }
            text x=(MARGIN) y="45" {
                "Logarithmic scale. Plumeria is "
                tspan fill=(FASTER) font-weight="bold" { "faster to the right" } " of 1 x, and "
                tspan fill=(SLOWER) font-weight="bold" { "slower to the left" } "."
            }
            @for section in sections { (section) }
        }
    };
    chart.into_string() + "\n"
}

fn draw_section(title: &str, rows: &[&Measurement], top: usize) -> Html {
    let first = top + SECTION_HEADER_HEIGHT;
    let bottom = first + rows.len() * ROW_HEIGHT;
    let panels = PANELS.iter().filter(|panel| rows.iter().any(|one| one.speed(panel.0).is_some()));
    html! {
        text x=(MARGIN) y=(top + 22) font-size="13" font-weight="bold" { (title) }
        @for (number, one) in rows.iter().enumerate() {
            @let y = first + number * ROW_HEIGHT;
            @if number % 2 == 0 {
                rect x=(MARGIN) y=(y) width=(WIDTH - 2 * MARGIN) height=(ROW_HEIGHT) fill="#f4f4f4" {}
            }
            text x=(LABEL_RIGHT) y=(y + 14) text-anchor="end" { (without_unit(one.row.name)) }
        }
        @for &(system, center) in panels {
            text x=(center) y=(top + 22) text-anchor="middle" font-size="13" font-weight="bold" {
                "relative to " (system.name())
            }
            @for ratio in GRID {
                @let x = center + bar_length(ratio);
                text x=(x) y=(first - 6) text-anchor="middle" fill="#666" { (ratio) " x" }
                line x1=(x) x2=(x) y1=(first) y2=(bottom)
                    stroke=(if ratio == 1.0 { "#444" } else { "#ddd" }) {}
            }
            @for (number, one) in rows.iter().enumerate() {
                @if let Some(speed) = one.speed(system).filter(|speed| !speed.is_nan()) {
                    (draw_bar(speed, center, first + number * ROW_HEIGHT))
                }
            }
        }
    }
}

fn draw_bar(speed: f64, center: f64, top: usize) -> Html {
    let length = bar_length(speed);
    // The label of a loss is right of the axis, where the row is empty.
    let label = center + length.max(0.0) + 4.0;
    html! {
        rect x=(center + length.min(0.0)) y=(top + 3) width=(length.abs()) height=(ROW_HEIGHT - 6)
            fill=(if speed >= 1.0 { FASTER } else { SLOWER }) {}
        text x=(label) y=(top + 14) { (format_value(speed)) }
    }
}

/// The distance from the axis in whole pixels, which is negative for a loss.
fn bar_length(speed: f64) -> f64 {
    (speed.clamp(GRID[0], GRID[GRID.len() - 1]).log10() * DECADE_WIDTH).round()
}

/// The name of a row without the unit after its last comma, because a ratio has none.
fn without_unit(name: &str) -> &str {
    name.rsplit_once(", ").map_or(name, |(label, _)| label)
}

#[cfg(test)]
mod tests {
    use super::{FASTER, Kind, SLOWER, bar_length, render};
    use crate::compare::results::{
        System::{MooseFs, Plumeria},
        testing::measurement,
    };

    #[test]
    fn wins_point_right_and_losses_point_left() {
        let values = [(Plumeria, 10.0), (MooseFs, 1.0)];
        let measurements = vec![
            measurement("a & b, 1/s", Kind::Rate, &values),
            measurement("latency, ms", Kind::Cost, &values),
            measurement("stale reads", Kind::Errors, &values),
            measurement("idle mount, MiB", Kind::Cost, &values[..1]),
        ];
        let svg = render(&[("compared", measurements), ("empty", Vec::new())]);
        assert!(
            svg.contains(&format!(r#"x="510" y="107" width="50" height="13" fill="{FASTER}""#))
        );
        assert!(
            svg.contains(&format!(r#"x="460" y="126" width="50" height="13" fill="{SLOWER}""#))
        );
        assert!(svg.contains(">a &amp; b<"));
        for absent in ["stale", "idle", "bindfs", "empty"] {
            assert!(!svg.contains(absent), "{absent}");
        }
    }

    #[test]
    fn extreme_ratios_stay_inside_the_panel() {
        assert_eq!([0.0, 1.0, f64::INFINITY].map(bar_length), [-100.0, 0.0, 100.0]);
    }
}
