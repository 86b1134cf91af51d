// The app sends the whole view after each change. Text enters the page only as textContent.
const find = selector => document.querySelector(selector);
const fields = find("form").elements;
const money = new Intl.NumberFormat(undefined, {style: "currency", currency: "EUR"}).format;
const sales = count => `${count} ${count === 1 ? "sale" : "sales"}`;
const clock = time => new Date(time).toLocaleTimeString([], {timeStyle: "short"});
const moment = time => new Date(time).toLocaleString([], {dateStyle: "medium", timeStyle: "short"});
const pathOf = id => `products/${encodeURIComponent(id)}`;

let view;    // the latest from the app
let opened;  // the entry of the price list from which the form was filled, or null for a new product
let live;
let statusTimer;

function setText(selector, text) {
  find(selector).textContent = text;
}

function showStatus(text) {
  setText("#status", text);
  clearTimeout(statusTimer);
  statusTimer = setTimeout(() => setText("#status", ""), 4000);
}

function showBanner(text) {
  setText("#banner", text);
  find("#banner").hidden = !text;
}

async function send(method, path, body) {
  const response = await fetch(path, {method, body: JSON.stringify(body)}).catch(() => null);
  const text = response ? await response.text() : "The app did not answer. Check that it is running.";
  if (!response?.ok && find("dialog").open) setText("#error", text);
  else showStatus(text);
  return response?.ok;
}

// Rows are reused by their id, so that an update takes neither the focus nor a click from a button.
function showList(name, items, fill) {
  const list = find(`#${name}`);
  const ids = items.map((item, position) => item.id ?? String(position));
  for (const row of [...list.children]) {
    if (!ids.includes(row.dataset.id)) row.remove();
  }
  const rows = new Map([...list.children].map(row => [row.dataset.id, row]));
  items.forEach((item, position) => {
    const row = rows.get(ids[position]) ?? find(`#${name}-row`).content.firstElementChild.cloneNode(true);
    row.dataset.id = ids[position];
    for (const [selector, text] of Object.entries(fill(item, row))) row.querySelector(selector).textContent = text;
    if (list.children[position] !== row) list.insertBefore(row, list.children[position] ?? null);
  });
}

function showTotals(section, {total, count}) {
  setText(`${section} .total`, money(total));
  setText(`${section} .count`, sales(count));
}

function showTill() {
  showTotals("#till", view.report.tills.find(till => till.name === view.name));
  showList("tiles", view.products, ({id, product}, tile) => {
    tile.onclick = () => send("POST", `${pathOf(id)}/sales`);
    return {span: product.name, b: money(product.price), small: `${product.stock} in stock`};
  });
}

function showReport() {
  const {report} = view;
  if (document.activeElement !== find("#day")) find("#day").value = report.day;
  showTotals("#office", report);
  showList("tills", report.tills, (till, row) => {
    row.style.setProperty("--share", `${100 * till.total / report.total || 0}%`);
    return {span: till.name, small: sales(till.count), b: money(till.total)};
  });
  showList("newest", report.newest, sale => (
    {span: sale.item, small: `${clock(sale.at)} · ${sale.till}`, b: money(sale.amount)}
  ));
}

function showProducts() {
  showList("products", view.products, (entry, row) => {
    const {product, priced} = entry;
    const author = priced.time ? `Price by ${priced.member}, ${moment(priced.time)}` : "Initial price";
    row.querySelector("button").onclick = () => openForm(entry);
    row.querySelector("button").ariaLabel = `Edit ${product.name}`;
    return {span: product.name, small: author, b: money(product.price), ".stock": `${product.stock} in stock`};
  });
  const {undo} = view;
  const action = undo?.new ? "editing" : "deleting";
  setText("#undo", undo ? `Undo ${action} ${(undo.new ?? undo.old).name}` : "Nothing to undo");
  find("#undo").disabled = !undo;
}

// The inputs are filled once, when the form opens. Later changes appear below them.
function openForm(entry) {
  opened = entry;
  for (const name of ["name", "price", "stock"]) fields[name].value = entry?.product[name] ?? "";
  setText("#heading", entry ? `Edit ${entry.product.name}` : "New product");
  setText("#error", "");
  setText("#meanwhile", "");
  fields.delete.hidden = !entry;
  find("dialog").showModal();
}

function showMeanwhile() {
  const now = view.products.find(entry => entry.id === opened.id)?.product;
  if (!now) return setText("#meanwhile", "This product was deleted while the form was open.");
  const changes = Object.keys(now).filter(name => now[name] !== opened.product[name]);
  const news = changes.map(name => `the ${name} is now ${now[name]}`).join(", ");
  setText("#meanwhile", news && `Meanwhile, ${news}. Only your own changes will be saved.`);
}

async function submit(method, path, body) {
  fields.save.disabled = true;  // a second save would add the difference in stock again
  if (await send(method, path, body)) find("dialog").close();
  fields.save.disabled = false;
}

function follow(day = "") {
  live?.close();
  live = new EventSource(`live?day=${day}`);
  live.onerror = () => showBanner("The app is not running. This page may be out of date.");
  live.onmessage = event => {
    view = JSON.parse(event.data);
    document.title = find("h1").textContent = view.name;
    showBanner(view.is_offline ? "Offline. Keep working: the changes merge when you are back online." : "");
    find("#offline").checked = view.is_offline;
    find("main").hidden = false;
    find(view.is_till ? "#office" : "#till").hidden = true;
    if (view.is_till) showTill();
    else showReport();
    showProducts();
    if (opened) showMeanwhile();
  };
}

find("form").onsubmit = event => {
  event.preventDefault();
  const typed = Object.fromEntries(new FormData(event.target));
  if (opened) submit("PUT", pathOf(opened.id), {...typed, base: opened.product});
  else submit("POST", "products", typed);
};
find("#delete").onclick = () => submit("DELETE", pathOf(opened.id));
find("#cancel").onclick = () => find("dialog").close();
find("#add").onclick = () => openForm(null);
find("#undo").onclick = () => send("POST", "undo");
find("#offline").onchange = ({target}) => send(target.checked ? "PUT" : "DELETE", "offline");
find("#day").onchange = ({target}) => target.validity.valid && follow(target.value);
follow();
