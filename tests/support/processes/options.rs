//! Changes to the nodes' command lines. They take effect at a node's next start.

use super::World;

impl World {
    /// Appends these words for every node.
    pub fn add_options(&mut self, words: &[&str]) {
        for node in &mut self.nodes {
            node.args
                .extend(words.iter().map(|word| (*word).to_owned()));
        }
    }

    /// Replaces the value of an option that the node already has.
    pub fn set_option(&mut self, id: u64, option: &str, value: &str) {
        let args = &mut self.nodes[id as usize - 1].args;
        let at = args.iter().position(|arg| arg == option);
        value.clone_into(&mut args[at.expect("the node has this option") + 1]);
    }
}
