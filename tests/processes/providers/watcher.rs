//! Request volume of an idle node, and how soon it notices a change.
