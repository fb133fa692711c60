// Parses what people type into forms. Each function returns the strict form that the API takes, or throws an error
// that says what to type.

/** Converts only full-width characters. Normalising the whole text would turn "10³" into 103. @param {string} text */
const clean = text =>
  text
    .replaceAll(/[\uff01-\uffe6]/g, wide => wide.normalize("NFKC"))
    .trim()
    .toLowerCase();

/** @param {string} text @param {number} places @param {string} what @param {string} example */
function decimal(text, places, what, example) {
  const [, whole = "", mark, digits = ""] = /^\+?(\d*)(?:([.,])(\d*))?$/.exec(text) ?? [];
  if (!whole && !digits) throw new Error(`Enter ${what} as a positive number, such as ${example}.`);
  // Three digits after the mark may be a group of thousands. Only an amount with a point is taken as decimals.
  if (digits.length === 3 && Number(whole) > 0 && (mark === "," || (places > 3 && whole.length <= 3))) {
    const small = places > 3 && !digits.endsWith("0") ? `${whole}.${digits}0` : Number(`${whole}.${digits}`);
    throw new Error(`"${text}" is ambiguous. Enter ${whole}${digits} or ${small}.`);
  }
  const fraction = digits.slice(0, places) + digits.slice(places).replace(/0+$/, "");
  if (fraction.length > places) throw new Error(`Enter ${what} with at most ${places} decimals.`);
  if (!/[1-9]/.test(whole + fraction)) throw new Error(`Enter ${what} as a number above 0.`);
  return (whole || "0") + (fraction && `.${fraction}`);
}

/** @param {string} text */
export const parseAmount = text => decimal(clean(text).replace(/\s*(credits?|kwh)$/, ""), 3, "the credits", "2.5");

/** @param {string} text */
export function parsePrice(text) {
  if (/[$€£¥]|eur|usd|gbp|chf/.test(clean(text))) {
    throw new Error("Enter the price without a currency, because none is stored. The note can name one.");
  }
  return clean(text) ? decimal(clean(text), 9, "the price", "4.20") : undefined;
}

const NOTE_BYTES_MAX = 256;

/** The node checks the characters, and the lower limit of feature level 1. @param {string} text */
export function parseNote(text) {
  if (new TextEncoder().encode(text.trim()).length > NOTE_BYTES_MAX) {
    throw new Error(`Shorten the note to ${NOTE_BYTES_MAX} characters. Accented letters and symbols count as 2 to 4.`);
  }
  return text.trim() || undefined;
}

/**
 * Takes "2", "node 2", "#2" or a member's name.
 * @param {string} text @param {{ token_id: number, name: string }[]} members @param {number} self
 */
export function parsePartner(text, members, self) {
  const digits = /^(?:node)?[\s#-]*(\d+)$/.exec(clean(text))?.[1];
  const matches = members.filter(({ token_id, name }) =>
    digits ? token_id === Number(digits) : clean(text) && clean(name) === clean(text),
  );
  const others = members.filter(member => member.token_id !== self).map(member => `node ${member.token_id}`);
  const choices = others.length ? `Enter ${others.join(" or ")}.` : "The cluster has no other member.";
  if (matches.length !== 1)
    throw new Error(clean(text) ? `"${text.trim()}" does not name a member. ${choices}` : choices);
  if (matches[0].token_id === self) throw new Error(`Node ${self} cannot trade with itself. ${choices}`);
  return matches[0].token_id;
}

/** Also takes a pasted header value or environment line. @param {string} text */
export function parseToken(text) {
  const token = text.trim().replace(/^(bearer\s+|SYNOD_HTTP_TOKEN=)/i, "");
  if (!/^[!-~]{32,512}$/.test(token)) throw new Error("An API token has 32 to 512 ASCII characters and no spaces.");
  return token;
}
