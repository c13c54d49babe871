// Optional hover tooltips for the line charts.
const number = value => value.toLocaleString("en", { maximumSignificantDigits: 3 });
const xLabels = {
  percentile: at => `${(100 - 100 / 10 ** at).toFixed(Math.max(1, Math.ceil(at) - 1))}%`,
  time: at => `${number(at)} s`,
  linear: number,
  logarithmic: at => number(10 ** at),
};
for (const plot of document.querySelectorAll(".plot")) {
  const pair = name => plot.dataset[name].split(" ").map(Number);
  const [left, right, top, bottom] = pair("area"), [x0, x1] = pair("x"), [y0, y1] = pair("y");
  const lines = [...plot.querySelectorAll("polyline")].map(line => ({
    name: line.dataset.name.length > 40 ? `${line.dataset.name.slice(0, 39)}…` : line.dataset.name,
    points: line.getAttribute("points").split(" ").map(point => point.split(",").map(Number)),
  }));
  const readout = document.createElement("div"), hair = document.createElementNS(plot.namespaceURI, "path");
  readout.className = "readout";
  hair.setAttribute("class", "hair");
  const hide = () => { readout.remove(); hair.remove(); };
  plot.addEventListener("pointerleave", hide);
  plot.addEventListener("pointermove", event => {
    const box = plot.getBoundingClientRect();
    const x = (event.clientX - box.left) * plot.viewBox.baseVal.width / box.width;
    if (left > x || x > right) return hide();
    const at = x0 + (x - left) / (right - left) * (x1 - x0);
    const rows = [xLabels[plot.dataset.xKind](at)];
    for (const { name, points } of lines) {
      const next = points.findIndex(point => point[0] >= x);
      // A point of a timeline covers the interval before it. Other lines have no value before their first point.
      const first = plot.dataset.xKind == "time" ? 0 : 1;
      if (first > next) continue;
      const [bx, by] = points[next], [ax, ay] = points[Math.max(0, next - 1)];
      const y = bx > ax ? ay + (by - ay) * (x - ax) / (bx - ax) : by;
      const value = y0 + (bottom - y) / (bottom - top) * (y1 - y0);
      rows.push(`${number(plot.dataset.yKind == "logarithmic" ? 10 ** value : value)}  ${name}`);
    }
    readout.textContent = rows.join("\n");
    hair.setAttribute("d", `M${x} ${top}V${bottom}`);
    plot.append(hair);
    plot.parentNode.append(readout);
    const after = event.clientX - box.left + 14, before = after - 28 - readout.offsetWidth;
    const fits = box.width >= after + readout.offsetWidth;
    readout.style.left = `${fits ? after : Math.max(0, before)}px`;
    readout.style.top = `${box.top - plot.parentNode.getBoundingClientRect().top + 34}px`;
  });
}
