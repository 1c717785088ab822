//! Counts with their noun, for messages.

/// A number with its noun, which is given in the singular.
#[must_use]
pub fn count(number: impl ToString, one: &str) -> String {
    let number = number.to_string();
    let ending = match number.as_str() {
        "1" => "",
        _ if one.ends_with('s') => "es",
        _ => "s",
    };
    format!("{number} {one}{ending}")
}
