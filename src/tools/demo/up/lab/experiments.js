// The experiment controls that `synod up` adds to the web console. Each control sends one prompt command.

/** @typedef {typeof import("../../../../node/console/main.js").host} Host */
/** @import { Lab } from "../../../../node/console/types.js" */

/** The network faults in force, in words. @param {Lab} lab */
function faults({ partition, loss_percent: loss, delay_ms: delay, held }) {
  return [
    partition && `partition ${partition.map(side => side.join(" ")).join(" | ")}`,
    loss > 0 && `${loss}% loss`,
    delay > 0 && `${delay} ms delay`,
    ...held.map(({ from, to, delay_ms: ms }) => `${ms} ms from ${from} to ${to}`),
  ].filter(Boolean);
}

/** The commands that apply to one node now, with their labels. @param {Lab} lab @param {number} id */
function nodeCommands(lab, id) {
  const process = lab.nodes.find(node => node.id === id)?.state;
  const others = lab.nodes.map(node => node.id).filter(other => other !== id);
  return [
    process === "stopped" ? ["Start", `start ${id}`] : ["Kill", `kill ${id}`],
    process === "paused" ? ["Resume", `resume ${id}`] : ["Pause", process === "running" ? `pause ${id}` : ""],
    ["Isolate", others.length ? `partition ${id} | ${others.join(" ")}` : ""],
    ["Lie", process === "running" && others.length ? `lie ${id}` : ""],
  ];
}

/** @param {Host} host */
export function mount({ dom, state, post, refresh, onChange, reportFailure }) {
  const { byId, field, html, onClick, report, show } = dom;
  const input = html("input", {
    id: "lab-command",
    "aria-label": "Command",
    placeholder: "delay 5000 from 1 to 2",
    autocomplete: "off",
    autocapitalize: "off",
    spellcheck: "false",
  });
  const form = html("form", {}, input, html("button", {}, "Run"));
  const bar = html(
    "aside",
    { id: "lab", "aria-label": "Experiments" },
    html("h2", {}, "Experiments"),
    html(
      "div",
      { class: "actions" },
      html("select", { id: "lab-node", "aria-label": "Node for the experiment" }),
      html("div", { id: "lab-process", class: "actions" }),
    ),
    html("div", { id: "lab-network", class: "actions" }),
    form,
    html("div", { id: "lab-status" }, html("b", { id: "lab-faults" }), html("output", { id: "lab-result" })),
  );

  /** @param {string} command */
  async function run(command) {
    report("lab-result", "neutral", `${command}…`);
    try {
      report("lab-result", "neutral", (await post("/lab", { command })).message);
      refresh();
      return true;
    } catch (error) {
      reportFailure("lab-result", error);
      return false;
    }
  }

  /** @param {string[]} control */
  const button = ([label, command]) =>
    html("button", { type: "button", "data-command": command, title: command, disabled: !command }, label);

  function render() {
    const { lab } = state;
    if (!lab) return;
    show("lab-node", ...lab.nodes.map(({ id }) => html("option", { value: id }, `Node ${id}`)));
    show("lab-process", ...nodeCommands(lab, Number(field("lab-node").value)).map(button));
    show(
      "lab-network",
      ...[
        ["Lose 20%", "loss 20"],
        ["Delay 200 ms", "delay 200"],
        ["Heal", "heal"],
      ].map(button),
    );
    const active = faults(lab);
    report(
      "lab-faults",
      active.length ? "warn" : "neutral",
      active.length ? `Network: ${active.join(", ")}` : "Network: no faults",
    );
  }

  const styles = html("link", { rel: "stylesheet", href: "/lab/experiments.css" });
  styles.addEventListener("load", () => {
    document.body.append(bar);
    byId("lab-node").addEventListener("change", render);
    onChange(render);
    render();
  });
  document.head.append(styles);
  onClick(bar, "[data-command]", ({ command = "" }) => void run(command));
  form.addEventListener("submit", async event => {
    event.preventDefault();
    const command = field("lab-command").value.trim();
    if (command && (await run(command))) field("lab-command").value = "";
  });
}
