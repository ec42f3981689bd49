//! Lays out the text output of all benchmarks.

use std::fmt;

/// A title, and rows of cells. Each column is as wide as its widest cell.
#[derive(Debug)]
pub(crate) struct Table {
    title: String,
    /// The number of leading columns that hold names, and are aligned to the left.
    name_columns: usize,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new(title: String, names: &[&str], figures: &[&str]) -> Self {
        let header = names.iter().chain(figures).map(ToString::to_string).collect();
        Self { title, name_columns: names.len(), rows: vec![header] }
    }

    /// Adds a row. Missing cells at its end are blank.
    pub(crate) fn push(&mut self, cells: Vec<String>) {
        self.rows.push(cells);
    }

    fn width(&self, column: usize) -> usize {
        let cells = self.rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.title)?;
        for row in &self.rows {
            let mut line = String::new();
            for (column, cell) in row.iter().enumerate() {
                let width = self.width(column);
                if column < self.name_columns {
                    line += &format!("{cell:<width$}  ");
                } else {
                    line += &format!("{cell:>width$}  ");
                }
            }
            writeln!(f, "{}", line.trim_end())?;
        }
        Ok(())
    }
}

/// Formats a number with at least three significant digits, if it is 1 or more.
pub(crate) fn number(value: f64) -> String {
    let decimals = usize::from(value < 100.0) + usize::from(value < 10.0);
    format!("{value:.decimals$}")
}

/// Formats a number, or a blank cell.
pub(crate) fn optional(value: Option<f64>) -> String {
    value.map(number).unwrap_or_default()
}

pub(crate) fn range(min: f64, max: f64) -> String {
    format!("{}-{}", number(min), number(max))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_align_to_the_left_and_figures_to_the_right() {
        let mut table = Table::new("title".into(), &["workload"], &["µs", "ratio"]);
        table.push(vec!["a".into(), number(1234.5), number(1.5)]);
        table.push(vec!["b".into(), number(12.34)]);
        assert_eq!(
            table.to_string(),
            "title\nworkload    µs  ratio\na         1234   1.50\nb         12.3\n"
        );
    }
}
