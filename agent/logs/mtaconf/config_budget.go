package mtaconf

import (
	"bytes"
	"fmt"
	"io"
	"os"
)

// These constants limit the work for the config of Exim, OpenSMTPD or Dovecot. A limit of depth would not suffice: each
// level of includes or macros can multiply the text.
const (
	maxConfigFiles = 10_000 // a config may have optional includes, or one for each domain
	maxConfigLines = 100_000
	maxConfigSize  = 8 << 20 // in bytes, of all files and all replacements of macros
	maxEximMacros  = 10_000
)

var (
	errTooManyConfigFiles = fmt.Errorf("the config includes more than %d files", maxConfigFiles)
	errTooManyConfigLines = fmt.Errorf("the config has more than %d lines with its includes", maxConfigLines)
	errConfigTooLarge     = fmt.Errorf("the config has more than %d MB with its includes and macros", maxConfigSize>>20)
	errTooManyEximMacros  = fmt.Errorf("the config defines more than %d macros", maxEximMacros)
)

// A configBudget enforces these limits while one config is read.
type configBudget struct {
	files, lines, size int
	err                error // set if a part of the config has been omitted
	isStopped          bool  // see isExhausted
}

// readFile returns the text of a file. It returns "" if the file or an earlier one exceeds a limit. The error is only
// for a file that cannot be opened.
func (b *configBudget) readFile(path string) (string, error) {
	if b.err != nil {
		return "", nil
	}

	b.files++
	if b.files > maxConfigFiles {
		b.err = errTooManyConfigFiles
		return "", nil
	}

	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()

	text, _ := io.ReadAll(io.LimitReader(file, int64(maxConfigSize-b.size+1))) // a directory has no text
	if !b.spend(len(text)) {
		return "", nil
	}

	b.lines += bytes.Count(text, []byte("\n"))
	if b.lines > maxConfigLines {
		b.err = errTooManyConfigLines
		return "", nil
	}
	return string(text), nil
}

// spend adds to the size of the config, and reports whether it is still within the limit.
func (b *configBudget) spend(size int) bool {
	b.size += size
	if b.size > maxConfigSize {
		b.exhaust(errConfigTooLarge)
	}
	return !b.isExhausted()
}

// exhaust makes the reader ignore the rest of the config, for the given reason.
func (b *configBudget) exhaust(reason error) {
	if !b.isStopped {
		b.err = reason
		b.isStopped = true
	}
}

// isExhausted reports whether the rest of the config must be ignored, including the current line.
func (b *configBudget) isExhausted() bool { return b.isStopped }
