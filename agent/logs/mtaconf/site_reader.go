package mtaconf

import (
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// maxSiteFilesSize limits all files that one siteReader reads, in bytes.
const maxSiteFilesSize = 32 << 20

var (
	errFileTooLarge      = fmt.Errorf("it has %d MB or more", maxTableSize>>20)
	errSiteFilesTooLarge = fmt.Errorf("the files have more than %d MB in all", maxSiteFilesSize>>20)
	errDirectoryTooLarge = fmt.Errorf("it has more than %d files", maxConfigFiles)
)

// A siteReader reads the plain files with a mail server's hosts or domains, and records what has to be ignored.
type siteReader struct {
	opts    *DiscoverOptions
	size    int      // of the files so far
	ignored []string // descriptions for the operator; at most maxNetworkNotes
}

// A siteLine is a line of a file, without its comment and the white space around it.
type siteLine struct {
	text   string
	file   string
	number int
}

// String returns the position of the line. The file may not be meant for the readers of the status, so the text is not
// quoted.
func (l siteLine) String() string { return fmt.Sprintf("line %d of %.200q", l.number, l.file) }

// firstWord returns the key of a line of a table.
func (l siteLine) firstWord() string { return strings.Fields(l.text)[0] }

// ignore records a part of the config that is not used.
func (r *siteReader) ignore(format string, args ...any) {
	if len(r.ignored) == maxNetworkNotes {
		return
	}
	if text := fmt.Sprintf(format, args...); !slices.Contains(r.ignored, text) {
		r.ignored = append(r.ignored, text)
	}
}

// ignoreFile records a file that cannot be read.
func (r *siteReader) ignoreFile(path string, err error) {
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		err = pathErr.Err
	}
	r.ignore("all of %.200q: %v", path, err)
}

// domainNotes returns a note about the ignored parts of a server's lists of domains, if there are any.
func (r *siteReader) domainNotes(server string) []string {
	if len(r.ignored) == 0 {
		return nil
	}
	ignored := strings.Join(r.ignored, "; ")
	return []string{fmt.Sprintf("ignoring domains of %s (%s); %s", server, ignored, ownDomainsHint)}
}

// optionalLines is like readLines, but records an error instead of returning it. The path need not exist.
func (r *siteReader) optionalLines(path string) iter.Seq[siteLine] {
	lines, err := r.readLines(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		r.ignoreFile(path, err)
	}
	return lines
}

// readLines returns the lines of a file, or of all files in a directory, without comments and empty lines. After an
// error, there are no lines, because the missing ones could exclude a part of the others.
func (r *siteReader) readLines(path string) (iter.Seq[siteLine], error) {
	paths, texts, err := r.readFiles(path)
	return func(yield func(siteLine) bool) {
		for i, text := range texts {
			number := 0
			for line := range strings.Lines(text) {
				number++
				line, _, _ = strings.Cut(line, "#")
				line = strings.TrimSpace(line)
				if line != "" && !yield(siteLine{line, paths[i], number}) {
					return
				}
			}
		}
	}, err
}

// backupFilePattern matches the names that Courier's makedat skips in a directory.
var backupFilePattern = regexp.MustCompile(`(~|\.dpkg-[a-z]*)$`)

// readFiles returns the path and the text of a file, or of each file in a directory.
func (r *siteReader) readFiles(path string) (paths, texts []string, err error) {
	entries, err := os.ReadDir(r.opts.underRoot(path))
	if err != nil {
		text, err := r.readFile(path)
		return []string{path}, []string{text}, err
	}
	if len(entries) > maxConfigFiles {
		return nil, nil, errDirectoryTooLarge
	}

	for _, entry := range entries {
		if entry.IsDir() || backupFilePattern.MatchString(entry.Name()) {
			continue
		}

		file := filepath.Join(path, entry.Name())
		text, err := r.readFile(file)
		if errors.Is(err, fs.ErrNotExist) { // a dangling link
			continue
		}
		if err != nil {
			return nil, nil, fmt.Errorf("cannot read %.200q: %v", entry.Name(), err)
		}
		paths = append(paths, file)
		texts = append(texts, text)
	}
	return paths, texts, nil
}

// readFile returns the whole text of a file, or an error.
func (r *siteReader) readFile(path string) (string, error) {
	if r.size > maxSiteFilesSize {
		return "", errSiteFilesTooLarge
	}

	text, err := readTable(r.opts.underRoot(path))
	r.size += len(text)
	switch {
	case err != nil:
		return "", err
	case len(text) >= maxTableSize:
		return "", errFileTooLarge
	case r.size > maxSiteFilesSize:
		return "", errSiteFilesTooLarge
	}
	return string(text), nil
}
