//! Prints results as a Markdown table or as lines of JSON. A row is a JSON object, and a column selects one of its keys.

use std::io::{self, Write};

use serde_json::Value;

use crate::stats::Estimate;

/// A heading, the key of the value (`outer/inner` for a nested one), and its decimal places or [`TEXT`].
pub type Column<'a> = (&'a str, &'a str, usize);
/// Marks a column that is aligned to the left.
pub const TEXT: usize = usize::MAX;

fn head(columns: &[Column<'_>]) -> String {
    let headings: Vec<_> = columns.iter().map(|(heading, ..)| *heading).collect();
    let rule: String =
        columns.iter().map(|(.., digits)| if *digits == TEXT { "---|" } else { "---:|" }).collect();
    format!("| {} |\n|{rule}", headings.join(" | "))
}

fn line(columns: &[Column<'_>], row: &Value) -> String {
    let cell = |&(_, key, digits): &Column<'_>| {
        let digits = if digits == TEXT { 0 } else { digits };
        match row.pointer(&format!("/{key}")).unwrap_or(&Value::Null) {
            Value::Null => "-".into(),
            Value::String(text) => text.clone(),
            Value::Bool(value) => if *value { "yes" } else { "no" }.into(),
            Value::Number(number) => format!("{:.digits$}", number.as_f64().unwrap_or(f64::NAN)),
            other => serde_json::from_value::<Estimate>(other.clone())
                .map_or_else(|_| other.to_string(), |estimate| format!("{estimate:.digits$}")),
        }
    };
    format!("| {} |", columns.iter().map(cell).collect::<Vec<_>>().join(" | "))
}

/// Formats a whole table, without a final newline.
pub fn render(columns: &[Column<'_>], rows: impl IntoIterator<Item = Value>) -> String {
    rows.into_iter().fold(head(columns), |table, row| table + "\n" + &line(columns, &row))
}

/// Prints rows to standard output as they are measured.
pub struct Printer<'a> {
    json: bool,
    columns: &'a [Column<'a>],
}

impl<'a> Printer<'a> {
    /// Prints the table's head, unless the output is JSON.
    pub fn new(json: bool, columns: &'a [Column<'a>]) -> io::Result<Self> {
        note(json, &head(columns))?;
        Ok(Self { json, columns })
    }

    /// Prints one row.
    pub fn row(&self, row: &Value) -> io::Result<()> {
        writeln!(io::stdout(), "{}", if self.json { row.to_string() } else { line(self.columns, row) })
    }
}

/// Prints a line of text, unless the output is JSON.
pub fn note(json: bool, text: &str) -> io::Result<()> {
    if json { Ok(()) } else { writeln!(io::stdout(), "{text}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_formatted_by_type() {
        let row = serde_json::json!({ "a": "x", "b": { "c": 1.26 }, "d": [Estimate::of(&[1.0, 3.0]), Estimate::of(&[2.0])] });
        let table = render(
            &[("A", "a", TEXT), ("C", "b/c", 1), ("D", "d/0", 1), ("E", "d/1", 1), ("F", "f", 0)],
            [row],
        );
        assert_eq!(
            table,
            "| A | C | D | E | F |\n|---|---:|---:|---:|---:|\n| x | 1.3 | 2.0 (1.0 to 3.0) | 2.0 | - |"
        );
    }
}
