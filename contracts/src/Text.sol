// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

/// @title Checks that a string is safe to display
library Text {
    uint256 private constant EACH = 0x0101010101010101010101010101010101010101010101010101010101010101;

    /// Whether every byte is in `!` to `~`. Checks 32 bytes at once: adding a constant to a byte sets its high bit if
    /// the byte reaches a threshold. Bytes of 0x80 and above are rejected first, so no sum carries into the next byte.
    function isPrintable(bytes calldata text) internal pure returns (bool) {
        for (uint256 i = 0; i < text.length; i += 32) {
            uint256 word = uint256(bytes32(text[i:]));
            if (text.length - i < 32) word |= (EACH * 0x21) >> (8 * (text.length - i)); // pad with `!`
            uint256 high = EACH * 0x80;
            if (word & high != 0 || (word + EACH) & high != 0 || (word + EACH * 0x5f) & high != high) return false;
        }
        return true;
    }
}
