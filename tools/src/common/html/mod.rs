//! Reports as one HTML file.
//!
//! A [`Page`] is built from top to bottom out of headings, text, [`Table`]s and [`Chart`]s. It has
//! no scripts and loads nothing, so it can be mailed or archived; its colors follow the light or
//! dark scheme of the browser. Consecutive charts share a row where the window is wide enough.
//!
//! Invariant: callers pass plain text, and this module escapes all of it.

mod axis;
mod chart;

use coronet_text::escape_html;

pub use axis::Axis;
pub use chart::{Chart, Series};

pub struct Page {
    title: String,
    body: String,
}

impl Page {
    pub fn new(title: &str) -> Page {
        Page { title: escape_html(title), body: String::new() }
    }

    pub fn add_heading(&mut self, text: &str) -> &mut Page {
        self.push_html(&format!("<h2>{}</h2>", escape_html(text)))
    }

    pub fn add_paragraph(&mut self, text: &str) -> &mut Page {
        self.push_html(&format!("<p>{}</p>", escape_html(text)))
    }

    /// A callout is a paragraph that stands out: a verdict or a warning.
    pub fn add_callout(&mut self, text: &str) -> &mut Page {
        self.push_html(&format!("<p class=\"callout\">{}</p>", escape_html(text)))
    }

    /// A finding that is no warning.
    pub fn add_result(&mut self, text: &str) -> &mut Page {
        self.push_html(&format!("<p class=\"result\">{}</p>", escape_html(text)))
    }

    /// Preserves whitespace, so that a command can be copied.
    pub fn add_code(&mut self, text: &str) -> &mut Page {
        self.push_html(&format!("<pre>{}</pre>", escape_html(text)))
    }

    /// Adds a row of headline figures, each a name and a value.
    pub fn add_figures(&mut self, figures: &[(&str, String)]) -> &mut Page {
        self.push_html("<dl>");
        for (name, value) in figures {
            self.push_html(&format!(
                "<div><dt>{}</dt><dd>{}</dd></div>",
                escape_html(name),
                escape_html(value)
            ));
        }
        self.push_html("</dl>")
    }

    pub fn add_table(&mut self, table: &Table) -> &mut Page {
        let cells = |tag: &str, cells: &[String]| -> String {
            cells.iter().map(|cell| format!("<{tag}>{}</{tag}>", escape_html(cell))).collect()
        };
        self.push_html(&format!(
            "<div class=\"table\"><table><tr>{}</tr>",
            cells("th", &table.header)
        ));
        for row in &table.rows {
            let class = if row.is_highlighted { " class=\"highlight\"" } else { "" };
            self.push_html(&format!("<tr{class}>{}</tr>", cells("td", &row.cells)));
        }
        self.push_html("</table></div>")
    }

    pub fn add_chart(&mut self, chart: &Chart) -> &mut Page {
        self.push_html(&chart.render())
    }

    /// Returns the whole document.
    pub fn render(&self) -> String {
        let Page { title, body } = self;
        let style = include_str!("style.css");
        format!(
            "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\n\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
             <title>{title}</title>\n<style>\n{style}</style></head>\n\
             <body><main><h1>{title}</h1>\n{body}</main></body></html>\n"
        )
    }

    fn push_html(&mut self, html: &str) -> &mut Page {
        self.body.push_str(html);
        self.body.push('\n');
        self
    }
}

/// The first column names the row and is aligned left; the others are aligned right.
pub struct Table {
    header: Vec<String>,
    rows: Vec<Row>,
}

struct Row {
    cells: Vec<String>,
    is_highlighted: bool,
}

impl Table {
    pub fn new(header: &[&str]) -> Table {
        Table { header: header.iter().map(|&name| name.to_owned()).collect(), rows: Vec::new() }
    }

    pub fn add_row(&mut self, cells: impl IntoIterator<Item = String>) -> &mut Table {
        self.rows.push(Row { cells: cells.into_iter().collect(), is_highlighted: false });
        self
    }

    /// Highlights the last row.
    pub fn highlight_if(&mut self, condition: bool) {
        if let Some(row) = self.rows.last_mut() {
            row.is_highlighted = condition;
        }
    }

    /// Formats the table for a terminal.
    pub fn format_text(&self) -> String {
        let lines = || std::iter::once(&self.header).chain(self.rows.iter().map(|row| &row.cells));
        let width = |column: usize| {
            lines().filter_map(|cells| Some(cells.get(column)?.chars().count())).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..self.header.len()).map(width).collect();
        let mut text = String::new();
        for cells in lines() {
            for (column, (cell, width)) in cells.iter().zip(&widths).enumerate() {
                text += &match column {
                    0 => format!("{cell:<width$}"),
                    _ => format!("  {cell:>width$}"),
                };
            }
            text.truncate(text.trim_end_matches(' ').len());
            text.push('\n');
        }
        text
    }
}

/// Three significant digits, as in 0.0123, 4.5, 678, 12.3k and 4M.
pub fn format_number(value: f64) -> String {
    let (scaled, suffix) = match value.abs() {
        size if !size.is_finite() => return "-".to_owned(),
        ..1e-12 => return "0".to_owned(),
        1e9.. => (value / 1e9, "G"),
        1e6.. => (value / 1e6, "M"),
        1e3.. => (value / 1e3, "k"),
        _ => (value, ""),
    };
    let decimals = (2.0 - scaled.abs().log10().floor()).max(0.0) as usize;
    let text = format!("{scaled:.decimals$}");
    let text = if decimals > 0 { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
    format!("{text}{suffix}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_in_any_text_is_escaped() {
        let evil = "<script>";
        let mut table = Table::new(&[evil]);
        table.add_row([evil.to_owned()]);
        let x = Axis::linear(evil).with_ticks([(1.0, evil.to_owned())]);
        let mut chart = Chart::new(evil, x, Axis::log(evil));
        chart.add(Series::scatter(evil, [(1.0, 1.0)]).with_labels([evil.to_owned()]));
        chart.add_mark(1.0, evil);
        let mut page = Page::new(evil);
        page.add_heading(evil)
            .add_paragraph(evil)
            .add_callout(evil)
            .add_code(evil)
            .add_table(&table)
            .add_chart(&chart);
        page.add_figures(&[(evil, evil.to_owned())]);
        assert!(!page.render().contains(evil));
    }

    #[test]
    fn numbers_have_three_significant_digits() {
        let numbers = [0.0, 0.012_34, 4.5, 100.0, -12_340.0, 4e6, f64::NAN];
        assert_eq!(numbers.map(format_number), ["0", "0.0123", "4.5", "100", "-12.3k", "4M", "-"]);
    }

    #[test]
    fn text_table_aligns_its_columns() {
        let mut table = Table::new(&["name", "n"]);
        table.add_row(["a", "100"].map(String::from));
        assert_eq!(table.format_text(), "name    n\na     100\n");
    }
}
