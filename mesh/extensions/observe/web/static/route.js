// The address of a view, such as #/tasks?state=failed. It has all filters, so that it can be shared.

import { useEffect, useState } from "./preact.js";

/** The address of `view` with those of `query` that are not empty. It cannot leave this page. */
export function link(view, query = {}) {
  const search = new URLSearchParams(Object.entries(query).filter(([, value]) => value)).toString();
  return `#/${view}${search && `?${search}`}`;
}

export function go(view, query) {
  location.hash = link(view, query);
}

function current() {
  const [, view, search] = location.hash.match(/^#?\/?([^?]*)\??(.*)$/s);
  return { view: view || "mesh", query: Object.fromEntries(new URLSearchParams(search)) };
}

export function useRoute() {
  const [route, setRoute] = useState(current);
  useEffect(() => {
    const follow = () => setRoute(current());
    addEventListener("hashchange", follow);
    follow();
    return () => removeEventListener("hashchange", follow);
  }, []);
  return route;
}
