//! Line charts of the recent load, as inline SVG.

use std::time::Duration;

use maud::{Html, html};

use crate::{format, history::SPAN, load::Load};

/// The size of the SVG's coordinate system, which is stretched to the page.
const WIDTH: f64 = 600.0;
const HEIGHT: f64 = 100.0;
/// The shortest time that a chart covers.
const MIN_SPAN: Duration = Duration::from_secs(30);
/// Samples that are further apart are not joined: the cluster did not answer in between.
const MAX_GAP: Duration = Duration::from_secs(14);

/// A line's name, and its value in a sample.
pub(super) type Line = (&'static str, fn(&Load) -> Option<f64>);

/// Draws `lines` through `history`, which has the age and the load of each sample, oldest first.
pub(super) fn chart(
    title: &str,
    history: &[(Duration, Load)],
    lines: &[Line],
    show: fn(f64) -> String,
) -> Html {
    let span = history.first().map_or(MIN_SPAN, |(age, _)| *age).clamp(MIN_SPAN, SPAN);
    let values = lines.iter().flat_map(|(_, value)| history.iter().filter_map(|it| value(&it.1)));
    let peak = values.fold(0.0, f64::max);
    let current = history.last().filter(|(age, _)| *age <= MAX_GAP);
    let latest = |line: &Line| current.and_then(|(_, load)| line.1(load)).map(show);
    html! {
        figure.card.chart {
            figcaption {
                h2 { (title) }
                @for (number, line) in lines.iter().enumerate() {
                    span class={ "legend line" (number) } {
                        (line.0) " " b { (latest(line).as_deref().unwrap_or("-")) }
                    }
                }
            }
            svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" role="img"
                aria-label={ (title) " over time" } {
                path.grid d={ "M0 0H" (WIDTH) "M0 50H" (WIDTH) "M0 100H" (WIDTH) } {}
                @for (number, line) in lines.iter().enumerate() {
                    path class={ "line" (number) } d=(path(history, line, span, peak)) {}
                }
            }
            .axis {
                span { (format::time_span(span.as_secs())) " ago" }
                span { "peak " (show(peak)) }
                span { "now" }
            }
        }
    }
}

fn path(history: &[(Duration, Load)], (_, value): &Line, span: Duration, peak: f64) -> String {
    let mut path = String::new();
    let mut previous: Option<Duration> = None;
    for (age, load) in history.iter().filter(|(age, _)| *age <= span) {
        let Some(value) = value(load) else {
            previous = None;
            continue;
        };
        let is_joined = previous.replace(*age).is_some_and(|it| it.saturating_sub(*age) <= MAX_GAP);
        let x = WIDTH * (1.0 - age.as_secs_f64() / span.as_secs_f64());
        let y = HEIGHT * (1.0 - if peak > 0.0 { value / peak } else { 0.0 });
        // A line of no length shows a single sample as a dot.
        path += &if is_joined { format!("L{x:.1} {y:.1}") } else { format!("M{x:.1} {y:.1}h0") };
    }
    path
}
