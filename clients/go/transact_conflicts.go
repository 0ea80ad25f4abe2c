package kvstore

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
)

// How many contended keys an error names.
const contendedKeysMax = 5

// conflictCounts counts, for each key, the runs of a transaction that failed because the key had changed.
type conflictCounts map[string]int

// failure returns the error of a transaction that has conflicted until its deadline.
func (c conflictCounts) failure() *Error {
	failure := &Error{
		Code: codes.Aborted, Reason: reasonVersionMismatch,
		Message: "the transaction kept conflicting with other writers until its deadline; nothing was written",
	}

	keys := slices.SortedFunc(maps.Keys(c), func(a, b string) int { return cmp.Or(cmp.Compare(c[b], c[a]), cmp.Compare(a, b)) })
	if len(keys) == 0 {
		return failure
	}

	var counts []string
	for _, key := range keys[:min(len(keys), contendedKeysMax)] {
		counts = append(counts, fmt.Sprintf("%q (%d)", key, c[key]))
	}
	failure.Message += "; the keys with the most conflicts are " + strings.Join(counts, ", ")
	failure.Metadata = map[string]string{"key": keys[0]}
	return failure
}
