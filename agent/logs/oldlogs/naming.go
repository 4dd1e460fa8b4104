package oldlogs

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// RotationSuffix recognizes the usual names of rotated files. With dateformat and addextension, logrotate can produce
// others, such as mail.log-20260131.log and mail.log.1.old. Such a name alone is no evidence, because it may belong to
// a backup or to another log. So it counts only if its naming is known: from logrotate's config, or from a file with
// that naming whose text is known to be the log's.

// A naming is a name of a rotated file in which the number or the date has been replaced by zeros, such as
// mail.log.0.old. It lacks the extension of a compression format.
type naming string

const (
	usualNaming naming = ""  // the names that RotationSuffix recognizes
	anyNaming   naming = "/" // all other names that may be those of rotated files
)

var digits = regexp.MustCompile(`\d+`)

// namingOf returns the naming of a file, if that is a rotated file of the log with the name base.
func namingOf(name, base string) naming {
	added := addedText(name, base)
	if added == "" || RotationSuffix(name, base) != "" {
		return usualNaming
	}

	// A number can gain a digit, but a part of a date stays distinct from it.
	toZeros := func(number string) string {
		if len(number) < len("YYYY") {
			return "0"
		}
		return "0000"
	}
	return naming(strings.TrimSuffix(name, added) + digits.ReplaceAllStringFunc(added, toZeros))
}

// addedText returns what follows base in name. If name has the extension of base at its end instead, it returns what
// follows the rest of base. It returns "" for other names.
func addedText(name, base string) string {
	if added, ok := strings.CutPrefix(name, base); ok {
		return added
	}

	ext := filepath.Ext(base)
	added, ok := strings.CutPrefix(name, strings.TrimSuffix(base, ext))
	if !ok || !strings.HasSuffix(added, ext) {
		return ""
	}
	return added
}

// numberBeforeText matches the start of an added text such as ".1.old", and captures the rotation number with its dot.
var numberBeforeText = regexp.MustCompile(`^(\.\d{1,3})[._-]?[A-Za-z]`)

// suffixOf returns the RotatedFile.Suffix of a file at l, or "" if it is not named like the rotated files there.
func (l Location) suffixOf(fileName string) string {
	name := withoutCompressionExt(fileName)
	if l.naming == usualNaming {
		return RotationSuffix(name, l.Base)
	}

	own := namingOf(name, l.Base)
	isCandidate := l.naming == anyNaming && own != usualNaming && !mayBeCurrentLog(fileName, l.Base)
	if own != l.naming && !isCandidate {
		return ""
	}

	added := addedText(name, l.Base)
	if match := numberBeforeText.FindStringSubmatch(added); match != nil {
		return match[1]
	}
	return added
}

// mayBeCurrentLog reports whether a file whose name resembles base may be another log that is still being written, such
// as mail2.log beside mail.log, or mail.info beside mail. Its text can be the same as the log's.
func mayBeCurrentLog(fileName, base string) bool {
	added := addedText(fileName, base)
	if added == "" || IsCompressed(fileName) || RotationSuffix(fileName, base) != "" {
		return false
	}

	hasDate := len(strings.Join(digits.FindAllString(added, -1), "")) >= len("YYMMDD")
	return !hasDate && !numberBeforeText.MatchString(added)
}

// shortNumber matches an added text such as "-587.log", whose number is too short for a full date.
var shortNumber = regexp.MustCompile(`^[-_]\d{1,5}\.[A-Za-z]\w*$`)

// IsNumberedLog reports whether a file beside a log is another log whose name differs by a number, such as mail-587.log
// beside mail.log. That is not so if logrotate's config gives such names to the rotated files of the log.
func IsNumberedLog(fileName, log string) bool {
	if !shortNumber.MatchString(addedText(fileName, filepath.Base(log))) {
		return false
	}
	return !slices.ContainsFunc(configuredLocations(log), func(l Location) bool { return l.suffixOf(fileName) != "" })
}

// withoutOtherLogs returns the entries of the directory of l, except those that are named after a similar log. For
// example, mail.info.1.gz is no file of the log mail if mail.info exists.
func (l Location) withoutOtherLogs(entries []os.DirEntry) []os.DirEntry {
	var similar []os.DirEntry
	var otherLogs []string
	for _, e := range entries {
		if mayBeCurrentLog(e.Name(), l.Base) {
			otherLogs = append(otherLogs, e.Name())
		} else if l.suffixOf(e.Name()) != "" {
			similar = append(similar, e)
		}
	}

	return slices.DeleteFunc(similar, func(e os.DirEntry) bool {
		name := withoutCompressionExt(e.Name())
		return slices.ContainsFunc(otherLogs, func(other string) bool { return addedText(name, other) != "" })
	})
}

// WithAnyNaming returns a location that has the files in the directory of l that may be rotated files with unusual
// names. The caller must check their text, and can then call WithNamingOf.
func (l Location) WithAnyNaming() Location {
	l.naming = anyNaming
	return l
}

// WithNamingOf returns a location that has the files in the directory of l that are named like the one at path.
func (l Location) WithNamingOf(path string) Location {
	l.naming = namingOf(withoutCompressionExt(filepath.Base(path)), l.Base)
	return l
}
