//! Draws the costs: a panel for time and one for packets, with a line for each target. Both axes are
//! linear, so a cost that grows in step with the number of nodes is a straight line.

use super::{Cost, Costs};

const COLORS: [&str; 4] = ["#7d8590", "#d18616", "#1f6feb", "#2da44e"];
/// The area of a panel's points.
const WIDTH: f64 = 342.0;
const HEIGHT: f64 = 180.0;
const BOTTOM: f64 = 250.0;
/// The least distance between two labels.
const LINE: f64 = 14.0;
const STYLE: &str = "  <!-- Readable on light and dark pages: text is mid-grey. -->
  <style>
    polyline { fill: none; stroke-width: 2.5 } line { stroke: #7d8590 }
    .grey { fill: #7d8590 } .mid { text-anchor: middle } .title { font-size: 15px; font-weight: 600 }
  </style>";

impl Costs {
    /// The results as an SVG image.
    #[must_use]
    pub fn chart(&self) -> String {
        let mut lines = vec![
            r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 900 295" font-family="system-ui, sans-serif" font-size="13" role="img" aria-label="Time and packets of an update by number of nodes">"#.to_owned(),
            STYLE.to_owned(),
        ];
        for ((name, color), x) in self.colored().zip((20..).step_by(220)) {
            let name = name.replace('&', "&amp;").replace('<', "&lt;");
            lines.push(format!(
                r#"  <text x="{x}" y="18" fill="{color}">● {name}</text>"#
            ));
        }
        lines.extend(self.panel(38.0, "Time of an update, ms", |cost| cost.ms));
        lines.extend(self.panel(488.0, "Packets of all hosts", |cost| cost.packets));
        lines.join("\n") + "\n</svg>\n"
    }

    fn colored(&self) -> impl Iterator<Item = (&String, &str)> {
        self.targets.iter().zip(COLORS.into_iter().cycle())
    }

    fn panel(&self, left: f64, title: &str, value: fn(&Cost) -> f64) -> Vec<String> {
        let sizes = || self.sizes.iter().map(|(nodes, _)| *nodes);
        let (fewest, most) = (sizes().min().unwrap_or(0), sizes().max().unwrap_or(0));
        let costs = self.sizes.iter().flat_map(|(_, costs)| costs);
        let highest = costs.map(value).fold(f64::MIN_POSITIVE, f64::max);
        let x = |nodes| left + WIDTH * (nodes - fewest) as f64 / (most - fewest).max(1) as f64;
        let y = |cost| BOTTOM - HEIGHT * value(cost) / highest;
        let (edge, right) = (left - 18.0, left + WIDTH);
        let text = |class: &str, x: f64, y: f64, text: &str| {
            format!(r#"  <text class="grey {class}" x="{x:.0}" y="{y:.0}">{text}</text>"#)
        };
        let mut lines = vec![
            text("title", edge, 50.0, title),
            format!(r#"  <line x1="{edge}" y1="{BOTTOM}" x2="{right}" y2="{BOTTOM}"/>"#),
            text("mid", left + WIDTH / 2.0, BOTTOM + 35.0, "nodes"),
        ];
        lines.extend(sizes().map(|it| text("mid", x(it), BOTTOM + 17.0, &it.to_string())));
        let mut labels = Vec::new();
        for (index, (_, color)) in self.colored().enumerate() {
            let mut points = Vec::new();
            for (nodes, costs) in &self.sizes {
                let (x, y) = (x(*nodes), y(&costs[index]));
                points.push(format!("{x:.0},{y:.0}"));
                lines.push(format!(
                    r#"  <circle cx="{x:.0}" cy="{y:.0}" r="3.5" fill="{color}"/>"#
                ));
                labels.extend((*nodes == most).then(|| (y, value(&costs[index]), color)));
            }
            let points = points.join(" ");
            lines.push(format!(
                r#"  <polyline stroke="{color}" points="{points}"/>"#
            ));
        }
        labels.sort_by(|a, b| a.0.total_cmp(&b.0));
        let (x, mut y) = (right + 9.0, 0.0);
        for (wanted, value, color) in labels {
            y = f64::max(wanted + 4.0, y + LINE);
            lines.push(format!(
                r#"  <text x="{x:.0}" y="{y:.0}" fill="{color}">{value:.0}</text>"#
            ));
        }
        lines
    }
}
