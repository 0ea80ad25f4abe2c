package kvstore

// Detects numbers that change when they are decoded, which usually means that they became a float64.

import (
	"encoding/json"
	"fmt"
	"math/big"
	"strconv"
	"strings"
)

const (
	// A float64 holds any integer with fewer digits.
	roundedDigits = 16
	// A number with a longer exponent is too expensive to expand.
	exponentDigitsMax = 4
)

// checkNumbers fails if value, which was decoded from text, has another number than text does. Unless isStrict is set,
// it checks only integers, because rounding a decimal is what a float is for.
func checkNumbers(text string, value any, isStrict bool) error {
	if !isStrict && !hasLongDigitRun(text) {
		return nil
	}

	// A type that cannot be encoded cannot write a changed number back.
	written, err := json.Marshal(value)
	if err != nil {
		return nil
	}
	if pointer, changed := findChangedNumber(withNumbers(text), withNumbers(string(written)), isStrict); changed {
		return fmt.Errorf("the number at %q would change; decode it into an integer type or a json.Number", pointer)
	}
	return nil
}

func hasLongDigitRun(text string) bool {
	digits := 0
	for i := 0; i < len(text) && digits < roundedDigits; i++ {
		digits++
		if text[i] < '0' || text[i] > '9' {
			digits = 0
		}
	}
	return digits == roundedDigits
}

// withNumbers decodes valid JSON, and keeps the text of its numbers.
func withNumbers(text string) (document any) {
	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.UseNumber()
	_ = decoder.Decode(&document)
	return document
}

func findChangedNumber(stored, written any, isStrict bool) (pointer string, changed bool) {
	switch stored := stored.(type) {
	case json.Number:
		other, isNumber := written.(json.Number)
		isChecked := isStrict || !strings.ContainsAny(string(stored), ".eE")
		return "", isNumber && isChecked && !isEqualNumber(stored, other)
	case []any:
		elements, _ := written.([]any)
		for i := range min(len(stored), len(elements)) {
			if pointer, changed := findChangedNumber(stored[i], elements[i], isStrict); changed {
				return "/" + strconv.Itoa(i) + pointer, true
			}
		}
	case map[string]any:
		members, _ := written.(map[string]any)
		for name, member := range stored {
			if pointer, changed := findChangedNumber(member, memberNamed(members, name), isStrict); changed {
				return "/" + strings.NewReplacer("~", "~0", "/", "~1").Replace(name) + pointer, true
			}
		}
	}
	return "", false
}

// memberNamed prefers an exact match, and otherwise ignores case, as encoding/json does.
func memberNamed(members map[string]any, name string) any {
	if member, found := members[name]; found {
		return member
	}

	for other, member := range members {
		if strings.EqualFold(other, name) {
			return member
		}
	}
	return nil
}

func isEqualNumber(a, b json.Number) bool {
	if a == b {
		return true
	}

	left, right := exactValue(a), exactValue(b)
	return left != nil && right != nil && left.Cmp(right) == 0
}

func exactValue(number json.Number) *big.Rat {
	if _, exponent, _ := strings.Cut(strings.ToLower(string(number)), "e"); len(exponent) > exponentDigitsMax {
		return nil
	}
	value, _ := new(big.Rat).SetString(string(number))
	return value
}
