//! Chooses the poster among candidate frames.

/// Only every seventh pixel is read. The step is prime, so that it does not hit the same columns.
const PIXEL_STEP: usize = 7;
/// Brightness counts a little, so that it decides among images of a single colour.
const BRIGHTNESS_WEIGHT: f64 = 1.0 / 16.0;

/// Returns the index of the first raw 4:2:0 image that has at least half the contrast of the best
/// one, so that a poster is neither black nor in the middle of a fade.
pub fn choose_poster<T: AsRef<[u8]>>(candidates: &[T]) -> usize {
    let scores: Vec<f64> = candidates.iter().map(|image| score_contrast(image.as_ref())).collect();
    let best_score = scores.iter().copied().fold(0.0, f64::max);
    scores.iter().position(|score| *score >= best_score / 2.0).unwrap_or_default()
}

fn score_contrast(image: &[u8]) -> f64 {
    let luma_plane = &image[..image.len() * 2 / 3];
    let luma = luma_plane.iter().step_by(PIXEL_STEP).copied().map(f64::from);

    let count = luma.len().max(1) as f64;
    let mean = luma.clone().sum::<f64>() / count;
    let mean_deviation = luma.map(|value| (value - mean).abs()).sum::<f64>() / count;
    mean_deviation + mean * BRIGHTNESS_WEIGHT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_poster_is_the_first_image_with_enough_contrast() {
        // Each image consists of stripes with two levels of brightness.
        for (case, stripes, expected) in [
            ("a fade from black", [[0, 0], [0, 40], [0, 200]], 2),
            ("the first is good enough", [[0, 120], [0, 200], [0, 0]], 0),
            ("single colours", [[0, 0], [200, 200], [255, 255]], 1),
        ] {
            let images = stripes.map(|levels: [u8; 2]| levels.repeat(42));
            assert_eq!(choose_poster(&images), expected, "{case}");
        }
    }
}
