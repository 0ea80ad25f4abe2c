// The controls above the table: search, filters, columns and live mode.

import { Columns3, ListFilter, Radio, RefreshCw, X } from "lucide";
import { useRef, useState } from "preact/hooks";

import { visible } from "../text.js";
import { Button, Popover } from "../ui/index.js";
import { ColumnChoice } from "./columns.js";
import { parseTest } from "./filter.js";
import { FilterForm, TestText } from "./filter-form.js";
import { type ControlProps, FIRST_PAGE, KEY_ORDER, TERMS_MAX } from "./params.js";
import { KeySearch } from "./search.js";
import type { SampleProps } from "./suggestions.js";

export function Toolbar(props: ControlProps & SampleProps & { refresh(): void }) {
  const { params, change, folders, refresh } = props;
  const { where, live, sort, descending } = params;
  /** The test that the form edits. Empty for a new test. */
  const [edited, setEdited] = useState<string>();
  const buttons = useRef<HTMLDivElement>(null);
  const close = (): void => {
    setEdited(undefined);
    buttons.current?.querySelector("button")?.focus();
  };
  const apply = (tests: readonly string[]): void => {
    close();
    change({ ...FIRST_PAGE, where: [...new Set(tests)] });
  };
  return (
    <>
      <div class="row">
        <KeySearch params={params} change={change} />
        <div class="row" ref={buttons}>
          <Button
            icon={ListFilter}
            disabled={!folders.source.queries || where.length >= TERMS_MAX}
            aria-expanded={edited !== undefined}
            onClick={() => setEdited(edited === undefined ? "" : undefined)}
          >
            Filter by field
          </Button>
          <Popover icon={Columns3} text="Columns">
            <ColumnChoice {...props} />
          </Popover>
          <Button icon={Radio} aria-pressed={live} onClick={() => change({ live: !live })}>
            Live
          </Button>
          <Button icon={RefreshCw} label="Refresh" onClick={refresh} />
        </div>
      </div>
      {where.length > 0 && (
        <fieldset class="row" aria-label="Filters">
          {where.map((text, index) => {
            const test = parseTest(text);
            return (
              <span key={text} class="browse-term">
                <small>{index === 0 ? "where" : "and"}</small>
                <span class="browse-chip">
                  <Button
                    small
                    variant="ghost"
                    title="Edit this filter"
                    onClick={() => setEdited(text)}
                  >
                    {test ? (
                      <TestText test={test} />
                    ) : (
                      <code class="truncate bad">{visible(text)}</code>
                    )}
                  </Button>
                  <Button
                    small
                    variant="ghost"
                    icon={X}
                    label={`Remove ${visible(text)}`}
                    onClick={() => apply(where.filter((other) => other !== text))}
                  />
                </span>
              </span>
            );
          })}
        </fieldset>
      )}
      {sort && (
        <div class="browse-term">
          <small>sorted by</small>
          <span class="browse-chip">
            <Button
              small
              variant="ghost"
              title="Reverse the order"
              onClick={() => change({ ...FIRST_PAGE, descending: !descending })}
            >
              <code class="truncate">{visible(sort)}</code>{" "}
              {descending ? "descending" : "ascending"}
            </Button>
            <Button
              small
              variant="ghost"
              icon={X}
              label="Remove the sort"
              onClick={() => {
                close();
                change(KEY_ORDER);
              }}
            />
          </span>
        </div>
      )}
      {edited !== undefined && (
        <FilterForm
          {...props}
          key={edited}
          initial={parseTest(edited)}
          onClose={close}
          onApply={(test) =>
            apply([...where.map((other) => (other === edited ? test : other)), test])
          }
        />
      )}
    </>
  );
}
