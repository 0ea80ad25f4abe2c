// The parts of the current query, each as a chip that can be removed.

import { X } from "lucide";
import type { ComponentChildren } from "preact";

import { visible } from "../text.js";
import { Button } from "../ui/index.js";
import { type ControlProps, FIRST_PAGE, type Params, withSortField } from "./params.js";

const COLLATIONS = [
  ["ignoreCase", "ignoring case in"],
  ["asTime", "comparing times in"],
] as const;

interface TermProps {
  /** The words before the chip, such as "where". */
  readonly keyword: string;
  /** Completes the label "Remove …". */
  readonly name: string;
  readonly children: ComponentChildren;
  onRemove(): void;
}

export function Term({ keyword, name, children, onRemove }: TermProps) {
  return (
    <span class="browse-term">
      <small>{keyword}</small>
      <span class="browse-chip">
        {children}
        <Button
          small
          variant="ghost"
          icon={X}
          label={`Remove ${visible(name)}`}
          onClick={onRemove}
        />
      </span>
    </span>
  );
}

export function OptionTerms({ params, change, onRemove }: ControlProps & { onRemove(): void }) {
  const { sort, ignoreCase, asTime, index } = params;
  if (sort.length + ignoreCase.length + asTime.length === 0 && index === "") {
    return null;
  }

  const remove = (changes: Partial<Params>): void => {
    onRemove();
    change({ ...FIRST_PAGE, ...changes });
  };
  return (
    <div class="row">
      {sort.map(({ field, descending }, position) => (
        <Term
          key={field}
          keyword={position === 0 ? "sorted by" : "then"}
          name={`the sort by ${field}`}
          onRemove={() => remove({ sort: sort.filter((other) => other.field !== field) })}
        >
          <Button
            small
            variant="ghost"
            title="Reverse the order"
            onClick={() =>
              change({
                ...FIRST_PAGE,
                sort: withSortField(sort, { field, descending: !descending }),
              })
            }
          >
            <code class="truncate">{visible(field)}</code> {descending ? "descending" : "ascending"}
          </Button>
        </Term>
      ))}
      {COLLATIONS.map(([collation, keyword]) =>
        params[collation].map((field, position, fields) => (
          <Term
            key={field}
            keyword={position === 0 ? keyword : "and"}
            name={`${keyword} ${field}`}
            onRemove={() => remove({ [collation]: fields.filter((other) => other !== field) })}
          >
            <code class="truncate">{visible(field)}</code>
          </Term>
        )),
      )}
      {index && (
        <Term
          keyword="using index"
          name="the choice of index"
          onRemove={() => remove({ index: "" })}
        >
          <code class="truncate">{visible(index)}</code>
        </Term>
      )}
    </div>
  );
}
