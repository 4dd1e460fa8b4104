package discover

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/privsep"
)

// dovecotLogging holds Dovecot's settings for its logs. Errors go to log_path. Logins go to info_log_path, or to
// log_path if that is empty.
type dovecotLogging struct {
	logPath, infoLogPath string

	isKnown     bool     // doveconf has answered, or the config names a file
	sectionLogs []string // files that are set inside a section such as "protocol lda", and thus have no logins
}

// findDovecotLogging asks doveconf for the settings. If that fails, it reads the config files.
func findDovecotLogging(ctx context.Context, opts *Options) dovecotLogging {
	if output, err := privsep.Output(ctx, opts.Doveconf, "-h", "log_path", "info_log_path"); err == nil {
		logPath, infoLogPath, _ := strings.Cut(output, "\n")
		return dovecotLogging{
			logPath:     strings.TrimSpace(logPath),
			infoLogPath: strings.TrimSpace(infoLogPath),
			isKnown:     true,
		}
	}

	r := dovecotConfigReader{opts: opts}
	dir := opts.underRoot("/etc/dovecot")
	r.readFiles(filepath.Join(dir, "dovecot.conf"))
	if len(r.paths) == 0 { // assume the usual includes
		r.readFiles(filepath.Join(dir, "conf.d", "*.conf"))
		r.readFiles(filepath.Join(dir, "*.conf"))
	}

	r.isKnown = len(r.files()) > 0
	return r.dovecotLogging
}

// files returns the log files that the top-level settings name.
func (l dovecotLogging) files() []string {
	return slices.DeleteFunc([]string{l.logPath, l.infoLogPath}, func(path string) bool {
		return !filepath.IsAbs(path) || strings.HasPrefix(path, "/dev/")
	})
}

// usesSyslog reports whether the errors or the logins go to syslog, which is the default.
func (l dovecotLogging) usesSyslog() bool {
	return l.logPath == "" || l.logPath == "syslog" || l.infoLogPath == "syslog"
}

// A dovecotConfigReader reads the settings from the config files of Dovecot 2.3 or 2.4. The last value of a setting
// applies.
type dovecotConfigReader struct {
	dovecotLogging
	opts  *Options
	paths []string // the files that have been read
	depth int      // number of open sections; an included file continues the section that includes it
}

// maxDovecotConfigs limits the number of files that are read, because they may include each other.
const maxDovecotConfigs = 256

var (
	dovecotInclude = regexp.MustCompile(`^!include(?:_try)?\s+(.+)`)
	dovecotSetting = regexp.MustCompile(`^([^\s={]+)\s*=\s*(.*)`)

	dovecotQuoted       = regexp.MustCompile(`"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'`)
	dovecotContinuation = regexp.MustCompile(`(?m)^([^#\n]*)\\[ \t\r]*\n`)
	dovecotInlineLog    = regexp.MustCompile(`log_path\s*=\s*"?([^\s"}]+)`)
)

// readFiles reads the readable files that match a pattern, in the order of their names.
func (r *dovecotConfigReader) readFiles(pattern string) {
	paths, _ := filepath.Glob(pattern)
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil || len(r.paths) == maxDovecotConfigs {
			continue
		}
		r.paths = append(r.paths, path)

		joined := dovecotContinuation.ReplaceAllString(string(text), "$1 ")
		for line := range strings.Lines(joined) {
			r.readLine(strings.TrimSpace(cutDovecotComment(line)), filepath.Dir(path))
		}
	}
}

// readLine reads a line of a file in the directory dir.
func (r *dovecotConfigReader) readLine(line, dir string) {
	if match := dovecotInclude.FindStringSubmatch(line); match != nil {
		pattern := strings.Trim(match[1], `"'`)
		if filepath.IsAbs(pattern) {
			dir = r.opts.underRoot("/")
		}
		r.readFiles(filepath.Join(dir, pattern))
		return
	}

	// The braces in a value, as in {PLAIN} or %{user}, neither open nor close a section.
	if match := dovecotSetting.FindStringSubmatch(line); match != nil {
		r.set(match[1], strings.Trim(match[2], `"'`))
		return
	}

	// The line opens a section, closes one, or does both.
	for _, match := range dovecotInlineLog.FindAllStringSubmatch(line, -1) {
		r.sectionLogs = append(r.sectionLogs, match[1])
	}
	line = dovecotQuoted.ReplaceAllString(line, "")
	r.depth = max(0, r.depth+strings.Count(line, "{")-strings.Count(line, "}"))
}

func (r *dovecotConfigReader) set(key, value string) {
	switch {
	case r.depth > 0:
		if strings.HasSuffix(key, "log_path") {
			r.sectionLogs = append(r.sectionLogs, value)
		}
	case key == "log_path":
		r.logPath = value
	case key == "info_log_path":
		r.infoLogPath = value
	}
}

// cutDovecotComment returns a line up to its first # outside quotes.
func cutDovecotComment(line string) string {
	blank := func(quoted string) string { return strings.Repeat(" ", len(quoted)) }
	if i := strings.IndexByte(dovecotQuoted.ReplaceAllStringFunc(line, blank), '#'); i >= 0 {
		return line[:i]
	}
	return line
}
