//! Node options, configuration files and compose files.
