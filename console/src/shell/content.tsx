// Renders the current page, or explains why it cannot be shown.

import { Bug, Compass, ShieldOff } from "lucide";
import { useEffect, useErrorBoundary, useLayoutEffect } from "preact/hooks";

import { go } from "../route.js";
import { Button, Card, Empty, PageHeader, type PageProps } from "../ui/index.js";
import { isPage, mayOpen, PAGES, startOf } from "./pages.js";

export function Content(props: PageProps) {
  const { route, session } = props;
  const [error, reset] = useErrorBoundary((thrown) => reportError(thrown));
  useEffect(() => (error ? reset : undefined), [route, error]);
  const start = startOf(session);
  const redirect = route.page === "" && !mayOpen("", session) && start;
  useLayoutEffect(() => {
    if (redirect) {
      go(redirect, true);
    }
  }, [redirect]);
  if (redirect) {
    return null;
  }
  const back = start && <Button href={start}>Go to the start page</Button>;
  if (error) {
    return (
      <>
        <PageHeader title="Something went wrong" />
        <Card>
          <Empty
            icon={Bug}
            title="The console could not display this page"
            actions={<Button onClick={reset}>Try again</Button>}
          >
            <code>{String(error)}</code>
          </Empty>
        </Card>
      </>
    );
  }
  if (!isPage(route.page)) {
    return (
      <>
        <PageHeader title="Page not found" />
        <Card>
          <Empty icon={Compass} title="The console has no page at this address" actions={back} />
        </Card>
      </>
    );
  }
  const { component: Page, needs } = PAGES[route.page];
  if (!mayOpen(route.page, session)) {
    return (
      <>
        <PageHeader title="Not allowed" />
        <Card>
          <Empty
            icon={ShieldOff}
            title={
              start ? `This page needs the ${needs} permission` : "You have no permissions yet"
            }
            actions={back}
          >
            Ask an administrator for a role, or log in as another user.
          </Empty>
        </Card>
      </>
    );
  }
  return <Page {...props} />;
}
