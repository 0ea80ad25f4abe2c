// The input for a write's comment.

import { sizeOf } from "../document/layout.js";
import { Field } from "../ui/index.js";

const COMMENT_BYTES_MAX = 256;

/** Returns the comment to send, or `undefined` if the text is blank. */
export function commentOf(text: string): string | undefined {
  return text.trim() || undefined;
}

export function commentError(text: string): string | undefined {
  const size = sizeOf(text.trim());
  return size > COMMENT_BYTES_MAX
    ? `The comment has ${size} bytes, and the limit is ${COMMENT_BYTES_MAX}.`
    : undefined;
}

interface CommentProps {
  readonly value: string;
  readonly readOnly?: boolean;
  onChange(value: string): void;
}

export function CommentField({ value, readOnly, onChange }: CommentProps) {
  return (
    <Field
      label="Comment (optional)"
      hint="Everyone who may read the key sees it in the history."
      error={commentError(value)}
    >
      <input
        autocomplete="off"
        value={value}
        readOnly={readOnly}
        onInput={({ currentTarget }) => onChange(currentTarget.value)}
      />
    </Field>
  );
}
