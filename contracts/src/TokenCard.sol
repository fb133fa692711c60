// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {Base64} from "@openzeppelin/contracts/utils/Base64.sol";
import {Strings} from "@openzeppelin/contracts/utils/Strings.sol";

/// @title A token's metadata and image: its name, its id, and whether its node is active
/// @dev The membership contract allows only printable ASCII in names. JSON and XML metacharacters are escaped here.
/* solhint-disable quotes */
// JSON and SVG contain many double quotes.
library TokenCard {
    function uri(uint256 tokenId, string memory name, bool active, uint64 incarnation)
        internal
        pure
        returns (string memory)
    {
        string memory id = Strings.toString(tokenId);
        string memory boots = Strings.toString(incarnation);
        bytes memory json = abi.encodePacked(
            '{"name":"',
            Strings.escapeJSON(name),
            '","description":"One place in a Synod cluster","attributes":[{"trait_type":"id","value":',
            id,
            '},{"trait_type":"active","value":"',
            active ? "yes" : "no",
            '"},{"trait_type":"incarnation","value":',
            boots,
            '}],"image":"data:image/svg+xml;base64,',
            Base64.encode(_picture(id, name, active, boots)),
            '"}'
        );
        return string.concat("data:application/json;base64,", Base64.encode(json));
    }

    /// Draws a filled circle for an active node, and an empty one otherwise.
    function _picture(string memory id, string memory name, bool active, string memory boots)
        private
        pure
        returns (bytes memory)
    {
        return abi.encodePacked(
            '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 320 320" font-family="monospace" text-anchor="middle">',
            '<rect width="320" height="320" fill="#101820"/><circle cx="160" cy="130" r="70" stroke="#7fd1ae" stroke-width="6" fill="',
            active ? "#24564a" : "none",
            '"/><text x="160" y="150" font-size="56" fill="#fff">',
            id,
            '</text><text x="160" y="250" font-size="16" fill="#fff">',
            _escaped(bytes(name)),
            '</text><text x="160" y="280" font-size="14" fill="#9ab">',
            active ? "active, boot " : "not active, boots: ",
            boots,
            "</text></svg>"
        );
    }

    /// Escapes `<` and `&`, the two characters that start markup in XML text.
    function _escaped(bytes memory text) private pure returns (bytes memory shown) {
        for (uint256 i = 0; i < text.length; ++i) {
            if (text[i] == "<") shown = bytes.concat(shown, "&lt;");
            else if (text[i] == "&") shown = bytes.concat(shown, "&amp;");
            else shown = bytes.concat(shown, text[i]);
        }
    }
}
