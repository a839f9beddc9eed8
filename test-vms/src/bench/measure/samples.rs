//! Repeated measurements of one quantity, and their quantiles.

/// The samples of one quantity. If there are none, all quantiles are NaN.
#[derive(Debug, Default)]
pub(crate) struct Samples(Vec<f64>);

impl Samples {
    pub(crate) fn push(&mut self, sample: f64) {
        self.0.push(sample);
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn median(&self) -> f64 {
        self.quantile(0.5)
    }

    pub(crate) fn max(&self) -> f64 {
        self.quantile(1.0)
    }

    fn quantile(&self, share: f64) -> f64 {
        let mut sorted = self.0.clone();
        sorted.sort_by(f64::total_cmp);
        quantile(&sorted, share).unwrap_or(f64::NAN)
    }
}

impl FromIterator<f64> for Samples {
    fn from_iter<I: IntoIterator<Item = f64>>(samples: I) -> Self {
        Self(samples.into_iter().collect())
    }
}

/// The samples of covey, and those of a peer or baseline that was measured alternately with it.
#[derive(Debug, Default)]
pub(crate) struct Paired {
    pub(crate) covey: Samples,
    pub(crate) other: Samples,
}

/// The quantile of sorted values.
pub(crate) fn quantile<T: Copy>(sorted: &[T], share: f64) -> Option<T> {
    sorted.get((share * sorted.len().saturating_sub(1) as f64).round() as usize).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_the_middle_sample() {
        assert!(Samples::default().median().is_nan());
        let samples = Samples::from_iter([9.0, 1.0, 5.0, 7.0, 3.0]);
        assert_eq!(samples.median(), 5.0);
        assert_eq!(samples.max(), 9.0);
    }
}
