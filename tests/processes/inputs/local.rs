//! `synod up`, `synod devnet` and the prompt.
