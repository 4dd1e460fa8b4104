package config

import (
	"errors"
	"slices"
	"sort"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v4"
)

// Text that is pasted from a web page can have characters such as the no-break space. To YAML, they are not white
// space. The library may notice the mistake only in a later line, and then blames that one. Comments and quoted values
// may have such characters, so this file tries whether the error changes without them.

// isInvisible reports whether r is an invisible character other than white space in YAML, or stands for invalid UTF-8.
// NUL is not included, because it indicates a wrong encoding of the whole file.
func isInvisible(r rune) bool {
	return r == '\ufffd' || !strconv.IsPrint(r) && !strings.ContainsRune("\n\t\x00", r)
}

func invisibleCharError(line int, r rune) *Error {
	return errorAtLine(line, "retype the line, and save the file as UTF-8",
		"this line has an invisible character or is not valid UTF-8 (%U)", r)
}

// findInvisibleCause returns an error for the line whose invisible character has caused a syntax error, or nil.
func findInvisibleCause(lines []string, syntaxErr error) *Error {
	var suspects []int // indexes in lines
	for i, line := range lines {
		if strings.ContainsFunc(line, isInvisible) {
			suspects = append(suspects, i)
		}
	}
	if len(suspects) == 0 {
		return nil
	}

	// The character takes either the place of a space, or no place.
	const deleted = -1 // see strings.Map
	for _, replacement := range []rune{' ', deleted} {
		changesError := func(last int) bool {
			_, err := parseDocuments(replaceInvisible(lines, suspects[:last+1], replacement))
			return !isSameSyntaxError(err, syntaxErr)
		}
		if !changesError(len(suspects) - 1) {
			continue
		}

		i := suspects[sort.Search(len(suspects)-1, changesError)]
		chars := []rune(lines[i])
		return invisibleCharError(i+1, chars[slices.IndexFunc(chars, isInvisible)])
	}
	return nil
}

// replaceInvisible joins the lines, and replaces the invisible characters in those with the given indexes.
func replaceInvisible(lines []string, indexes []int, replacement rune) string {
	replace := func(r rune) rune {
		if isInvisible(r) {
			return replacement
		}
		return r
	}

	lines = slices.Clone(lines)
	for _, i := range indexes {
		lines[i] = strings.Map(replace, lines[i])
	}
	return strings.Join(lines, "")
}

// isSameSyntaxError reports whether two errors of the library have the same message and line.
func isSameSyntaxError(a, b error) bool {
	first, isFirstKnown := errors.AsType[*yaml.LoadError](a)
	second, isSecondKnown := errors.AsType[*yaml.LoadError](b)
	if !isFirstKnown || !isSecondKnown {
		return a != nil && b != nil && a.Error() == b.Error()
	}
	return first.Message == second.Message && first.Mark.Line == second.Mark.Line
}
