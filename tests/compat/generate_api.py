#!/usr/bin/env python3
"""Writes Rust that uses every public item of the checked-out commit, one file a library crate.

Usage: tests/compat/generate_api.py VERSION
It writes api/vVERSION/ beside this script, and leaves out what the files of other releases already check.
Hidden crates and items are internal, so it leaves them out too.
"""

import re
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path

from public_items import Json, document, is_internal, libraries, variant, visible

# rustdoc names a foreign item by the place of its definition. These rules give the path that a caller writes.
RENAMED = {
    r"^(core|alloc)::": "std::",
    r"^serde_core::de::DeserializeOwned": "serde::de::DeserializeOwned",
    r"^serde_core::(ser|de)::": "serde::",
    r"^futures_core::": "futures_util::",
    r"^axum_core::response::\w+::": "axum::response::",
    r"^axum_core::(error::)?": "axum::",
    r"^http::header::map::": "http::header::",
    r"^http::": "axum::http::",
    r"^http_body::": "hyper::body::",
    r"^hyper::body::incoming::": "hyper::body::",
    r"^std::sync::poison::mutex::": "std::sync::",
    r"^bytes::bytes::": "axum::body::",
    r"^url::": "reqwest::",
    r"^(postcard|prost|rcgen|reqwest|rustls|toml)::(\w+::)+": r"\1::",
    r"^rustls::(ClientCertVerifier)": r"rustls::server::danger::\1",
    r"^rustls::(ServerCertVerifier)": r"rustls::client::danger::\1",
    r"^rustls_pki_types::": "rustls::pki_types::",
    r"^std::(collections|future|io|iter|net|num|ops|panic|str)::(\w+::)+": r"std::\1::",
    r"^tokio::(runtime::)?(io|net|task|time)::(\w+::)+": r"tokio::\2::",
    r"^tokio::sync::(mpsc::)?(bounded|notify)::": r"tokio::sync::\1",
}
# Unstable, or not usable as a bound.
SKIPPED_TRAITS = {"Drop", "Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}
# The JSON does not say whether a future is Send. Those of all other `async fn` without type parameters are.
NOT_SEND = {"identity_boot_identify", "identity_boot_register", "run", "run_extended", "run_with"}


def exports(crate: Json, module: int, prefix: str) -> Iterator[tuple[str, int]]:
    """Every public path under a module, with the id of its item. Hidden paths are for tests or earlier releases."""
    for item in visible(crate, crate["index"][str(module)]["inner"]["module"]["items"]):
        kind, inner = variant(item["inner"])
        name, target = (inner["name"], inner["id"]) if kind == "use" else (item["name"], item["id"])
        if str(target) in crate["index"] and not visible(crate, [target]):
            continue
        if kind == "use" and inner["is_glob"]:
            yield from exports(crate, target, prefix)
        elif kind != "impl":
            yield f"{prefix}::{name}", target
            if "module" in crate["index"].get(str(target), {"inner": {}})["inner"]:
                yield from exports(crate, target, f"{prefix}::{name}")


def definition(crate: Json, item: int) -> str:
    return "::".join(crate["paths"][str(item)]["path"])


class Writer:
    """Turns the items of one crate into Rust. Paths stand between « and » until `text` shortens them."""

    def __init__(self, crate: Json, public: dict[str, str]) -> None:
        self.crate, self.public = crate, public
        self.lines: list[str] = []
        self.names: Counter[str] = Counter()
        self.self_type = "Self"
        self.elided: str | None = None

    def item(self, item: int) -> Json:
        return self.crate["index"][str(item)]

    def path(self, path: Json, extra: tuple[str, ...] = ()) -> str:
        """`_` stands for a type that a caller can use but not name."""
        name = definition(self.crate, path["id"])
        if name.split("::")[0] not in libraries():
            for old, new in RENAMED.items():
                name = re.sub(old, new, name)
        elif not (name := self.public.get(name, "")):
            return "_"
        kind, args = variant(path["args"] or {"angle_bracketed": {"args": [], "constraints": []}})
        if kind == "parenthesized":
            return f"«{name}»{self.arrow(args['inputs'], args['output'])}"
        parts = [self.type(arg.get("type", arg)) for arg in args["args"]]
        parts += [f"{c['name']} = {self.type(c['binding']['equality']['type'])}" for c in args["constraints"]]
        return f"«{name}»" + (f"<{', '.join([*parts, *extra])}>" if parts or extra else "")

    def arrow(self, inputs: list[Json], output: Json) -> str:
        elided, self.elided = self.elided, None
        text = f"({', '.join(map(self.type, inputs))})" + (f" -> {self.type(output)}" if output else "")
        self.elided = elided
        return text

    def type(self, value: Json) -> str:
        match variant(value):
            case "resolved_path", path:
                return self.path(path)
            case "generic" | "primitive" | "lifetime" | "outlives", name:
                return str({"Self": self.self_type, "never": "!", "'_": self.elided or "'_"}.get(name, name))
            case "const", constant:
                return str(constant["expr"])
            case "tuple", types:
                return f"({', '.join(map(self.type, types))}{',' * (len(types) == 1)})"
            case "slice", element:
                return f"[{self.type(element)}]"
            case "array", array:
                return f"[{self.type(array['type'])}; {array['len']}]"
            case "borrowed_ref", ref:
                lifetime, target = ref["lifetime"] or self.elided, self.type(ref["type"])
                target = f"({target})" if target.startswith(("dyn ", "impl ")) and " + " in target else target
                return f"&{f'{lifetime} ' if lifetime else ''}{'mut ' * ref['is_mutable']}{target}"
            case "dyn_trait", dyn:
                traits = [self.path(t["trait"]) for t in dyn["traits"]]
                return "_" if "_" in traits else "dyn " + " + ".join(filter(None, [*traits, dyn["lifetime"]]))
            case "impl_trait", bounds:
                return f"impl {self.bounds(bounds)}"
            case "trait_bound", bound:
                binder = ", ".join(p["name"] for p in bound["generic_params"])
                return (
                    f"for<{binder}> " * bool(binder)
                    + "?" * bool(bound["modifier"] == "maybe")
                    + self.path(bound["trait"])
                )
            case "function_pointer", pointer:
                return "fn" + self.arrow([t for _, t in pointer["sig"]["inputs"]], pointer["sig"]["output"])
            case "qualified_path", path if path["trait"] and path["trait"]["path"]:
                return f"<{self.type(path['self_type'])} as {self.path(path['trait'])}>::{path['name']}"
            case "qualified_path", path:
                return f"{self.type(path['self_type'])}::{path['name']}"
        raise ValueError(f"Cannot write the type {value}. Add its kind to Writer.type.")

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(self.type(bound) for bound in bounds if "use" not in bound)

    def generics(self, *scopes: Json, extra: tuple[str, ...] = ()) -> tuple[str, str]:
        """The parameter list and the where clause."""
        params, clauses = list(extra), []
        for scope in scopes:
            for param in scope["params"]:
                kind, inner = variant(param["kind"])
                if not inner.get("is_synthetic"):
                    params.append(
                        f"const {param['name']}: {self.type(inner['type'])}" if kind == "const" else param["name"]
                    )
                    clauses += [f"{param['name']}: {self.bounds(inner['bounds'])}"] if inner.get("bounds") else []
            for predicate in (p["bound_predicate"] for p in scope["where_predicates"]):
                clauses.append(f"{self.type(predicate['type'])}: {self.bounds(predicate['bounds'])}")
        params.sort(key=lambda param: not param.startswith("'"))
        return f"<{', '.join(params)}>" * bool(params), f" where {', '.join(clauses)}" * bool(clauses)

    def emit(self, name: str, generics: tuple[str, str], signature: str, body: str, prefix: str = "") -> None:
        self.names[name] += 1
        number = f"_{self.names[name]}" * (self.names[name] > 1)
        self.lines.append(f"{prefix}fn _{name}{number}{generics[0]}{signature}{generics[1]} {{ {body} }}")

    def function(self, name: str, callee: str, function: Json, *scopes: Json, extra: tuple[str, ...] = ()) -> None:
        """A function with the released signature that calls the current one."""
        inputs, output, header = function["sig"]["inputs"], function["sig"]["output"], function["header"]
        types = [self.type(t) for _, t in inputs]
        self.elided = "'s" if inputs and inputs[0][0] == "self" and types[0].startswith("&") else None
        result = self.type(output) if output else "()"
        self.elided = None
        if re.search(r"'s\b", result):
            types[0], extra = re.sub(r"^&('\w+ )?", "&'s ", types[0]), ("'s", *extra)
        params = {chr(ord("a") + n): t for n, t in enumerate(types)}
        named = [p["name"] for p in function["generics"]["params"] if re.fullmatch(r"\w+", p["name"])]
        callee += f"::<{', '.join(named)}>" * bool(named)
        call = f"{callee}({', '.join(p if nameable(t) else f'any::<{t}>()' for p, t in params.items())})"
        generics = self.generics(*scopes, function["generics"], extra=extra)
        if header["is_async"]:
            concrete = not generics[1] and not any("impl " in t for t in types) and name not in NOT_SEND
            call = f"send({call}).await" if concrete else f"{call}.await"
        signature = f"({', '.join(f'{p}: {t}' for p, t in params.items() if nameable(t))})"
        signature += f" -> {result}" * (nameable(result) and result != "()")
        prefix = "async " * header["is_async"] + "const " * header["is_const"]
        self.emit(name, generics, signature, call if nameable(result) else f"let _: {result} = {call};", prefix)

    def fields(self, shape: Json) -> tuple[dict[str, str], bool]:
        """A value for each public field, and whether those are all."""
        kind, inner = variant(shape)
        ids = inner if kind == "tuple" else inner["fields"] if inner else []
        fields = visible(self.crate, ids)
        complete = len(fields) == len(ids) and not (isinstance(inner, dict) and inner["has_stripped_fields"])
        return {f["name"]: f"any::<{self.type(f['inner']['struct_field'])}>()" for f in fields}, complete

    def literal(self, path: str, shape: Json) -> str:
        fields = self.fields(shape)[0]
        if isinstance(shape, str):
            return path
        if "tuple" in shape:
            return f"{path}({', '.join(fields.values())})"
        return f"{path} {{ {', '.join(f'{name}: {value}' for name, value in fields.items())} }}"

    def data(self, item: Json, path: str, kind: str, inner: Json) -> None:
        name, generics, is_open = item["name"], self.generics(inner["generics"]), "non_exhaustive" in item["attrs"]
        params = ", ".join(p["name"] for p in inner["generics"]["params"])
        own = path + f"<{params}>" * bool(params)
        if kind == "type_alias":
            return self.emit(name, generics, f"(v: {own})", f"let _: {self.type(inner['type'])} = v;")
        self.self_type = own
        if kind == "enum":
            arms, cases = [], visible(self.crate, inner["variants"])
            is_open |= len(cases) < len(inner["variants"])
            for case in cases:
                built = self.literal(f"{path}::{case['name']}", case["inner"]["variant"]["kind"])
                arms.append(f"{path}::{case['name']} {{ .. }} => {'v' if 'non_exhaustive' in case['attrs'] else built}")
            self.emit(name, generics, f"(v: {own}) -> {own}", f"match v {{ {', '.join(arms + ['_ => v'] * is_open)} }}")
        else:
            fields, complete = self.fields(inner["kind"])
            if complete and not is_open:
                self.emit(name, generics, f"() -> {own}", self.literal(path, inner["kind"]))
            elif fields:
                self.emit(
                    name, generics, f"(mut v: {own})", " ".join(f"v.{f} = {value};" for f, value in fields.items())
                )
        self.impls(name, inner["impls"], generics[1])

    def impls(self, name: str, ids: list[int], where: str = "") -> None:
        """`where` has the bounds of the type itself, which rustdoc leaves out for auto traits."""
        traits: dict[tuple[str, tuple[str, str]], list[str]] = defaultdict(list)
        for impl in (item["inner"]["impl"] for item in visible(self.crate, ids)):
            if impl["blanket_impl"] or impl["is_negative"]:
                continue
            own = self.self_type = self.type(impl["for"])
            members = [(m["name"], *variant(m["inner"])) for m in visible(self.crate, impl["items"])]
            if not impl["trait"]:
                for member, kind, inner in members:
                    callee = f"<{own}>::{member}" if "<" in own else f"{own}::{member}"
                    if kind == "function":
                        self.function(f"{name}_{member}", callee, inner, impl["generics"])
                    else:
                        self.lines.append(f"const _: {self.type(inner['type'])} = {callee};")
            elif definition(self.crate, impl["trait"]["id"]).split("::")[-1] not in SKIPPED_TRAITS:
                types = tuple(f"{m} = {self.type(inner['type'])}" for m, kind, inner in members if kind == "assoc_type")
                bound, generics = self.path(impl["trait"], types), self.generics(impl["generics"])
                if impl["is_synthetic"] and where:
                    generics = generics[0], where + generics[1].replace(" where", ",", 1)
                bound = re.sub("&(?!')", "&'static ", bound)
                if bound.startswith("«serde::Deserialize»") and generics == ("<'de>", ""):
                    bound, generics = "«serde::de::DeserializeOwned»", ("", "")
                if nameable(bound + " " + own):
                    traits[own, generics].append(bound)
        for (own, generics), bounds in traits.items():
            self.emit(f"{name}_traits", generics, f"(v: {own}) -> impl {' + '.join(sorted(bounds))}", "v")

    def associated(self, trait: str, path: str, member: Json) -> list[str]:
        """Uses an associated constant. Returns the definition that an implementation needs for a type or constant."""
        name, (kind, inner) = member["name"], variant(member["inner"])
        if kind == "assoc_type":
            return [f"    type {name} = T::{name};"]
        self.self_type = "This"
        self.emit(f"{trait}_{name}", (f"<This: {path}>", ""), f"() -> {self.type(inner['type'])}", f"This::{name}")
        self.self_type = "Self"
        return [] if inner["value"] else [f"    const {name}: {self.type(inner['type'])} = T::{name};"]

    def trait(self, name: str, path: str, trait: Json) -> None:
        """Calls every method, and implements only the required ones, so that a new required method is noticed."""
        required = []
        for member in map(self.item, trait["items"]):
            if "function" not in member["inner"]:
                required += self.associated(name, path, member)
                continue
            function, self.self_type = member["inner"]["function"], "This"
            if function["has_body"] and not visible(self.crate, [member["id"]]):
                continue
            self.function(f"{name}_{member['name']}", f"This::{member['name']}", function, extra=(f"This: {path}",))
            if not function["has_body"]:
                self.self_type, sig = "Self", function["sig"]
                params = ", ".join(f"{'self' if p == 'self' else '_'}: {self.type(t)}" for p, t in sig["inputs"])
                result, generics = self.type(sig["output"] or {"tuple": []}), self.generics(function["generics"])
                body = "async { any() }" if result.startswith("impl «std::future::Future»") else "any()"
                head = "async " * function["header"]["is_async"] + f"fn {member['name']}{generics[0]}({params})"
                required.append(f"    {head} -> {result}{generics[1]} {{ {body} }}")
        supertraits = self.bounds(trait["bounds"])
        head = f"struct My{name}<T>(T); impl<T: {path}> {path} for My{name}<T> where Self: {supertraits} {{"
        # A second implementation would conflict with a blanket one.
        if not any("generic" in self.item(i)["inner"]["impl"]["for"] for i in trait["implementations"]):
            self.lines.append("\n".join([head, *required, "}"]))
        if trait["is_dyn_compatible"]:
            self.emit(f"{name}_dyn", ("", ""), f"(_: &dyn {path})", "")
        self.impls(name, [i for i in trait["implementations"] if not self.is_own_type(i)])

    def is_own_type(self, impl: int) -> bool:
        target = self.item(impl)["inner"]["impl"]["for"].get("resolved_path")
        return bool(target) and str(target["id"]) in self.crate["index"]

    def export(self, path: str, item_id: int) -> None:
        item = self.crate["index"].get(str(item_id))
        if not item or "module" in item["inner"] or self.public[definition(self.crate, item_id)] != path:
            return self.lines.append(f"use {path} as _;")
        match variant(item["inner"]):
            case "function", function:
                self.function("_".join(path.split("::")[1:]), path, function)
            case "static", static:
                self.emit(item["name"], ("", ""), "()", f"let _: &{self.type(static['type'])} = &{path};")
            case "constant", constant:
                self.emit(item["name"], ("", ""), "()", f"let _: &{self.type(constant['type'])} = &const {{ {path} }};")
            case "trait", trait:
                self.trait(item["name"], f"«{path}»", trait)
            case (("struct" | "enum" | "type_alias") as kind, inner):
                self.data(item, f"«{path}»", kind, inner)
            case kind, _:
                raise ValueError(f"Cannot use the {kind} {path}. Add its kind to Writer.export.")

    def omit(self, earlier: str) -> None:
        """Drops the lines that an earlier release's file has too, with the same paths behind their names."""
        uses = re.findall(r"^use (.*)::\{(.*)\};$", earlier, re.MULTILINE)
        short = {f"{module}::{name}": name for module, names in uses for name in names.split(", ")}
        known = set(earlier.splitlines())
        self.lines = [it for it in self.lines if re.sub("«(.*?)»", lambda m: short.get(m[1], m[1]), it) not in known]

    def text(self) -> str:
        """The lines, with every path imported whose last segment is unique."""
        body = "\n".join(self.lines)
        paths = sorted(set(re.findall("«(.*?)»", body)))
        last = Counter(path.split("::")[-1] for path in paths)
        imports: dict[str, list[str]] = defaultdict(list)
        for path in paths:
            module, _, name = path.rpartition("::")
            imports[module] += [name] * (last[name] == 1)
            body = body.replace(f"«{path}»", name if last[name] == 1 else path)
        uses = "".join(f"use {module}::{{{', '.join(names)}}};\n" for module, names in imports.items() if names)
        return f"use crate::api::{{any, send}};\n{uses}\n{body}\n"


def nameable(text: str) -> bool:
    return not re.search(r"(?<![\w'])_(?!\w)", text)


def main(version: str) -> None:
    output = Path(__file__).parent / "api" / f"v{version.replace('.', '_')}"
    output.mkdir()
    header = f"//! Generated by generate_api.py from release {version}. Do not edit.\n\n"
    crates = {name: document(name) for name in libraries() if not is_internal(name)}
    exported = {name: sorted(exports(crate, crate["root"], name)) for name, crate in crates.items()}
    public: dict[str, str] = {}
    for name, crate in crates.items():
        for path, item in sorted(exported[name], key=lambda export: export[0].count("::")):
            if str(item) in crate["index"] and str(item) in crate["paths"]:
                public.setdefault(definition(crate, item), path)
    for name, crate in crates.items():
        writer = Writer(crate, public)
        for path, item in exported[name]:
            writer.export(path, item)
        for earlier in output.parent.glob(f"*/{name}.rs"):
            writer.omit(earlier.read_text())
        if writer.lines:
            (output / f"{name}.rs").write_text(header + writer.text())
    modules = "".join(f"mod {file.stem};\n" for file in sorted(output.iterdir()))
    (output / "mod.rs").write_text(header + modules)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])
