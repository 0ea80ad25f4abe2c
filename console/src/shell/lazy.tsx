// Loads pages.js on demand.

import { lazyBundle } from "../ui/bundle.js";
import { PageHeader, type PageProps } from "../ui/index.js";

type PageExport = Extract<keyof typeof import("./lazy-pages.js"), `${string}Page`>;

export const WithPages = lazyBundle("page", "pages.js", () => import("./lazy-pages.js"));

/** Returns a page of pages.js. It shows `title` while it loads, so that a heading can take the focus. */
export function lazyPage(name: PageExport, title: string) {
  return (props: PageProps) => (
    <WithPages header={<PageHeader title={title} />}>
      {({ [name]: Page }) => <Page {...props} />}
    </WithPages>
  );
}
