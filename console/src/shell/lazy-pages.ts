// The entry point of pages.js, which has the pages that the console loads on demand.

// This import makes all code of the first load shared, so that esbuild puts it into one file.
import "../main.js";

export { AccessPage } from "../access/page.js";
export { NewDocumentPage } from "../document/new.js";
export { DocumentPage } from "../document/page.js";
export { IndexesPage } from "../indexes/page.js";
export { HistoryPage } from "../key-history/page.js";
export { RollbackDialog } from "../key-history/rollback.js";
export { LeasesPage } from "../leases/page.js";
export { QuotasPage } from "../quotas/page.js";
export { TotalsPanel } from "../totals/panel.js";
export { ActivityPage } from "../usage/activity.js";
export { UsagePage } from "../usage/page.js";
