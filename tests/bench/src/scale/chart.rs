//! A bar chart in SVG, with one pair of bars for each row of a comparison.

const WIDTH: usize = 760;
const BARS_LEFT: f64 = 230.0;
const BAR_LENGTH_MAX: f64 = 400.0;
const HEADER_HEIGHT: usize = 36;
const ROW_HEIGHT: usize = 40;
const COLORS: [&str; 2] = ["#9aa4b1", "#1b6ec2"];

/// A row's name, the baseline's figure and Keelson's. All rows share one scale, on which less is better.
pub struct Row {
    pub name: &'static str,
    pub figures: [f64; 2],
}

pub fn svg(baseline: &str, rows: &[Row]) -> String {
    let largest = rows
        .iter()
        .flat_map(|row| row.figures)
        .fold(f64::MIN_POSITIVE, f64::max);
    let height = HEADER_HEIGHT + rows.len() * ROW_HEIGHT;
    let mut lines = vec![
        format!(r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}""#),
        r#"font-family="sans-serif" font-size="13"><rect width="100%" height="100%" fill="white"/>"#
            .to_owned(),
        bar(BARS_LEFT, 8, 14.0, COLORS[0], baseline),
        bar(BARS_LEFT + 120.0, 8, 14.0, COLORS[1], "Keelson"),
    ];
    for (index, Row { name, figures }) in rows.iter().enumerate() {
        let top = HEADER_HEIGHT + index * ROW_HEIGHT;
        lines.push(format!(r#"<text x="8" y="{}">{name}</text>"#, top + 19));
        let [other, ours] = figures;
        let labels = [
            format!("{other:.2}"),
            format!("{ours:.2} ({:.1} times less)", other / ours),
        ];
        for side in 0..2 {
            let length = figures[side] / largest * BAR_LENGTH_MAX;
            lines.push(bar(
                BARS_LEFT,
                top + side * 16,
                length,
                COLORS[side],
                &labels[side],
            ));
        }
    }
    lines.join("\n") + "\n</svg>\n"
}

fn bar(left: f64, top: usize, length: f64, color: &str, label: &str) -> String {
    let (x, y) = (left + length + 6.0, top + 12);
    format!(r#"<rect x="{left}" y="{top}" width="{length:.1}" height="14" fill="{color}"/>"#)
        + &format!(r#"<text x="{x:.1}" y="{y}">{label}</text>"#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_all_rows_to_one_scale() {
        let row = |name, figures| Row { name, figures };
        let chart = svg("Upstream", &[row("a", [8.0, 2.0]), row("b", [4.0, 1.0])]);
        for expected in [
            r#"width="400.0""#,
            r#"width="200.0""#,
            r#"width="50.0""#,
            "2.00 (4.0 times less)",
        ] {
            assert!(chart.contains(expected), "{expected}: {chart}");
        }
    }
}
