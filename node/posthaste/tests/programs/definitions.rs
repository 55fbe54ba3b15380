//! Files of definitions.
