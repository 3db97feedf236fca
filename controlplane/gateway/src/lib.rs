//! Resolves Gateway API objects.
