// The controls above the table: search, filters, query options, columns, totals and live mode.

import { Columns3, ListFilter, Radio, RefreshCw, Sigma, SlidersHorizontal } from "lucide";
import { useRef, useState } from "preact/hooks";

import { visible } from "../text.js";
import { Button, Popover } from "../ui/index.js";
import { ColumnChoice } from "./columns.js";
import { parseTest } from "./filter.js";
import { FilterForm, TestText } from "./filter-form.js";
import { QueryOptions } from "./options.js";
import { type ControlProps, FIRST_PAGE, NO_TOTALS, TERMS_MAX } from "./params.js";
import { KeySearch } from "./search.js";
import type { SampleProps } from "./suggestions.js";
import { OptionTerms, Term } from "./terms.js";

export function Toolbar(props: ControlProps & SampleProps & { refresh(): void }) {
  const { params, change, refresh } = props;
  const { where, live, totals } = params;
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
            disabled={where.length >= TERMS_MAX}
            aria-expanded={edited !== undefined}
            onClick={() => setEdited(edited === undefined ? "" : undefined)}
          >
            Filter by field
          </Button>
          <Popover icon={SlidersHorizontal} text="Options">
            <QueryOptions {...props} />
          </Popover>
          <Popover icon={Columns3} text="Columns">
            <ColumnChoice {...props} />
          </Popover>
          <Button
            icon={Sigma}
            aria-pressed={totals}
            onClick={() => change({ ...NO_TOTALS, totals: !totals })}
          >
            Totals
          </Button>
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
              <Term
                key={text}
                keyword={index === 0 ? "where" : "and"}
                name={text}
                onRemove={() => apply(where.filter((other) => other !== text))}
              >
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
              </Term>
            );
          })}
        </fieldset>
      )}
      <OptionTerms params={params} change={change} onRemove={close} />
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
