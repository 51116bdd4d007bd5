//! Formats floating-point numbers as Java does: always with a decimal point, and with an exponent
//! if very large or small.

use std::fmt::{Debug, LowerExp};

pub(crate) fn double(number: f64) -> String {
    format_number(number)
}

pub(crate) fn float(number: f32) -> String {
    format_number(number)
}

fn format_number(number: impl Copy + Debug + LowerExp + Into<f64>) -> String {
    let magnitude = number.into().abs();
    if magnitude == 0.0 || (1e-3..1e7).contains(&magnitude) {
        return format!("{number:?}");
    }
    let text = format!("{number:e}");
    match text.split_once('e') {
        Some((digits, exponent)) if digits.contains('.') => format!("{digits}E{exponent}"),
        Some((digits, exponent)) => format!("{digits}.0E{exponent}"),
        None => text.replace("inf", "Infinity"),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn floats_are_formatted_like_java() {
        for (number, text) in [
            (0.0, "0.0"),
            (1_234_567.0, "1234567.0"),
            (0.001, "0.001"),
            (1e7, "1.0E7"),
            (-1.5e-7, "-1.5E-7"),
            (f64::NEG_INFINITY, "-Infinity"),
            (f64::NAN, "NaN"),
        ] {
            assert_eq!(super::double(number), text);
        }
        assert_eq!(super::float(0.1), "0.1");
    }
}
