//! Line styles that tell the runs apart.

use askama::Template;
use askama::filters::HtmlSafe;

/// Size of the colour-blind-safe palette in `style.css`.
const COLOURS: usize = 6;
/// Dash patterns, used once the colours run out.
const DASHES: [&str; 4] = ["none", "7 4", "2 3", "12 3 2 3"];
const OPACITIES: [f64; 4] = [1.0, 0.8, 0.65, 0.5];

/// The style of a line. Renders as SVG attributes.
#[derive(Clone, Copy, Template)]
#[template(
    ext = "html",
    source = r#"class="line run{{ self.colour() }}" stroke-dasharray="{{ self.dashes() }}" opacity="{{ self.opacity() }}""#
)]
pub(super) struct Stroke {
    /// Index of the run, which selects the colour and the dash pattern.
    run: usize,
    /// Distinguishes several lines of one run; 0 is opaque.
    pub(super) faintness: usize,
}

impl HtmlSafe for Stroke {}

impl Stroke {
    pub(super) fn new(run: usize) -> Self {
        Self { run, faintness: 0 }
    }

    pub(super) fn colour(self) -> usize {
        self.run % COLOURS
    }

    pub(super) fn swatch(self) -> Swatch {
        Swatch { stroke: self }
    }

    fn dashes(self) -> &'static str {
        DASHES[self.run / COLOURS % DASHES.len()]
    }

    fn opacity(self) -> f64 {
        OPACITIES[self.faintness.min(OPACITIES.len() - 1)]
    }
}

/// A short line for a legend.
#[derive(Template)]
#[template(ext = "html", source = r#"<svg class="swatch" viewBox="0 0 26 10"><path {{ stroke }} d="M1 5H25"/></svg>"#)]
pub(super) struct Swatch {
    stroke: Stroke,
}

impl HtmlSafe for Swatch {}
