"""What an OpenAPI document cannot say of a request: conditions between its parts, and places that do not exist yet. And which operations were answered:
SYNOD_TRIED names the file that keeps them."""

import os
import re

import schemathesis

NOTE_BYTES_MAX = 256

BOOLEAN = r"true|false|yes|no|on|off|1|0"
NUMBER = r"\+?(0x[0-9a-f_]+|[0-9_.]+)"
# What synod_input accepts in each field and parameter, after it removes spaces, quotes and letter case.
SPELLINGS = {
    **dict.fromkeys(["wait", "refund", "forward", "verbose", "admitted"], BOOLEAN),
    **dict.fromkeys(["with", "count", "amount", "amount_wh", "price", "from", "limit", "min_index"], NUMBER),
    **dict.fromkeys(["number", "quota_bytes"], NUMBER),
    "type": r"sell|buy",
    "consistency": r"local|linearizable",
    "nonce": r"(0x)?[0-9a-f]{64}",
    "signature": r"(0x)?([0-9a-f]{2})+",
}


def is_spelling(name, value):
    text = str(value).strip().strip("\"'“”‘’").strip().lower()
    return name in SPELLINGS and re.fullmatch(SPELLINGS[name], text) is not None


def has_other_spelling(fields):
    """Whether a value is one that the schema may forbid, but the node reads like its canonical form."""

    def is_canonical(name, value):
        if SPELLINGS[name] == BOOLEAN:
            return isinstance(value, bool) or value in ("true", "false")
        if SPELLINGS[name] == NUMBER:
            return not isinstance(value, str) or re.fullmatch(r"0|[1-9][0-9]*", value)
        return re.fullmatch(SPELLINGS[name], str(value))

    return any(is_spelling(name, value) and not is_canonical(name, value) for name, value in fields.items())


def wishes(body):
    """The objects of a body, which may be a list of them."""
    return [wish for wish in (body if isinstance(body, list) else [body]) if isinstance(wish, dict)]


def whole(value):
    """JSON Schema treats 1e16 as an integer; its shortest digits may name another one."""
    if isinstance(value, dict):
        return {name: whole(part) for name, part in value.items()}
    if isinstance(value, list):
        return [whole(part) for part in value]
    return int(value) if isinstance(value, float) and value.is_integer() else value


def misuses_session(case):
    """A session needs its id and a sequence number in one place, and excludes an idempotency key."""
    fields = {name for wish in wishes(case.body) for name, value in wish.items() if value is not None}
    given = {*(case.headers or {}), *fields}
    session = given & {"Synod-Session", "Synod-Sequence", "session", "sequence"}
    is_whole = session in ({"Synod-Session", "Synod-Sequence"}, {"session", "sequence"})
    return bool(session) and (not is_whole or bool(given & {"Idempotency-Key", "key"}))


@schemathesis.hook
def filter_case(context, case):
    # a wish has one key: in the header or in the body, and in a list each has its own
    if "Idempotency-Key" in (case.headers or {}):
        if isinstance(case.body, list) or any(wish.get("key") is not None for wish in wishes(case.body)):
            return False
    wrong = case.meta is not None and not case.meta.generation.mode.is_positive
    # the document's description allows other spellings, so they are not invalid requests
    if wrong and any(map(has_other_spelling, [case.query or {}, *wishes(case.body)])):
        return False
    if not wrong and misuses_session(case):
        return False
    # As in etcd, `verbose` needs no value, and the single probes do not read its value.
    query, is_probe = case.query or {}, case.operation.path.startswith(("/livez", "/readyz/"))
    if wrong and "verbose" in query and (is_probe or query["verbose"] == ""):
        return False
    notes = [wish["note"] for wish in wishes(case.body) if isinstance(wish.get("note"), str)]
    # JSON Schema counts characters, and the node counts bytes.
    is_trade = case.operation.label == "POST /trades"
    return wrong or not is_trade or all(len(note.encode(errors="replace")) <= NOTE_BYTES_MAX for note in notes)


@schemathesis.hook
def map_case(context, case):
    # an entry that no log has yet would be waited for, each time for seconds
    index = (case.query or {}).get("min_index")
    if type(index) is int and 0 <= index < 2**64:
        case.query["min_index"] = index % 4
    if isinstance(case.body, (dict, list)):
        case.body = whole(case.body)
    # a multiple of 1e-9 in floating point may have more than nine decimals
    if case.meta is not None and case.meta.generation.mode.is_positive:
        for wish in wishes(case.body):
            if isinstance(wish.get("price"), float):
                wish["price"] = round(wish["price"], 9)
            # Mixed case is a checksum (EIP-55), which no pattern can express.
            if isinstance(wish.get("app"), str):
                wish["app"] = wish["app"].lower()
    return case


def is_no_farewell(body):
    """Beyond doubt: with anything else the node might end."""
    if isinstance(body, dict):
        return any(name != "refund" or not is_spelling(name, value) for name, value in body.items())
    return isinstance(body, (list, int, float))


@schemathesis.hook
def before_call(context, case, kwargs):
    # The examples phase sends the examples of all headers together, and skips filter_case.
    if case.meta is not None and case.meta.generation.mode.is_positive and misuses_session(case):
        case.headers.pop("Idempotency-Key", None)
    # whoever signs is judged by it, also where everybody may write: the node says 401 and stays
    if case.operation.label == "POST /leave" and case.method == "POST" and not is_no_farewell(case.body):
        case.headers["Authorization"] = "Synod nobody"


@schemathesis.hook
def after_call(context, case, response):
    # other methods are tried at the same path
    if case.method == case.operation.method.upper():
        with open(os.environ["SYNOD_TRIED"], "a") as tried:
            print(case.operation.label, file=tried)
