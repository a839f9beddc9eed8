//! The presets of the estimator's settings.

/// How much risk the estimator takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Preset {
    Conservative,
    #[default]
    Normal,
    Aggressive,
}
