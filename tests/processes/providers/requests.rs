//! Rate limits, unsupported methods, L2 block numbers and `synod doctor`.
