//! Transactions under endpoint errors, pending transactions and L2 fees.
