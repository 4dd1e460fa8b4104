package tail

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
)

// An ownLog is a file that a mail server writes itself, without syslog.
type ownLog struct {
	path string
	who  int
	why  string // which setting says so; empty: it is a usual place
}

// ownLogs asks the mail servers where they write. If one does not answer, the files in its usual places are taken.
func ownLogs(ctx context.Context, opts *DiscoverOptions) (logs []ownLog, warnings []string) {
	add := func(who int, why string, paths ...string) {
		for _, p := range paths {
			if p = filepath.Clean(p); !slices.ContainsFunc(logs, func(l ownLog) bool { return l.path == p }) {
				logs = append(logs, ownLog{p, who, why})
			}
		}
	}
	path, err := postfixLog(ctx, opts.Postconf)
	if err != nil {
		warnings = append(warnings, err.Error())
	} else if path != "" {
		add(postfix, "maillog_file in Postfix's main.cf", path)
	}
	told := map[int]bool{}
	list, ok := eximLogs(ctx, opts.Exim, opts.Root)
	add(exim, "log_file_path in Exim's config", list...)
	told[exim] = ok
	list, ok = dovecotLogs(ctx, opts.Doveconf, opts.at("/etc/dovecot"))
	add(dovecot, "log_path in Dovecot's config", list...)
	told[dovecot] = ok
	for who, d := range daemons {
		if told[who] {
			continue
		}
		for _, p := range d.files {
			if fi, err := os.Stat(opts.at(p)); err == nil && fi.Mode().IsRegular() && !(slices.Contains(opts.Files, opts.at(p)) && bySyslog(opts.at(p))) {
				add(who, "", opts.at(p))
			}
		}
	}
	return logs, warnings
}

// bySyslog says that syslog wrote the last line of a log of Dovecot's. Some hosts sort Dovecot's lines into several files, and one
// of these has the name of a file that Dovecot itself would write. Only syslog puts "HOST dovecot: " in front.
func bySyslog(path string) bool {
	text := bytes.TrimSpace(lookInto(path).text)
	words := bytes.Fields(text[bytes.LastIndexByte(text, '\n')+1:])
	tag := slices.IndexFunc(words, func(w []byte) bool { return w[len(w)-1] == ':' }) // what follows may be a client's
	return tag > 0 && string(words[tag]) == "dovecot:"
}

// postfixLog is the file that Postfix writes itself (3.4 and later); empty if it uses syslog or its standard output.
func postfixLog(ctx context.Context, postconf string) (string, error) {
	value, err := privsep.Output(ctx, postconf, "-x", "-h", "maillog_file")
	switch value = strings.TrimSpace(value); {
	case mtaconf.NotInstalled(err): // no Postfix here
		return "", nil
	case err != nil:
		return "", fmt.Errorf("could not ask Postfix for its log file: %w", err)
	case value == "" || value == "/dev/stdout":
		return "", nil
	case !filepath.IsAbs(value) || strings.ContainsAny(value, "\r\n"):
		return "", fmt.Errorf("maillog_file in Postfix's main.cf is not a path: %.100q", value)
	}
	return value, nil
}

// eximSetting is the line of Exim's config that names its logs.
var eximSetting = regexp.MustCompile(`(?m)^[ \t]*log_file_path[ \t]*=[ \t]*(.+)$`)

// eximLogs are the main and the reject log. If Exim does not answer, which the sandbox of the agent's unit may cause, its config
// is read. ok is false if neither names a log.
func eximLogs(ctx context.Context, programs []string, root string) (logs []string, ok bool) {
	for _, program := range programs {
		value, err := privsep.Output(ctx, program, "-bP", "log_file_path")
		if err != nil {
			continue
		}
		if _, value, _ = strings.Cut(strings.TrimSpace(value), "="); value == "" {
			break // where it was built to write
		}
		return eximFiles(value), true
	}
	for _, path := range mtaconf.EximConfigs {
		text, err := os.ReadFile(filepath.Join(root, path))
		if err != nil {
			continue
		}
		if m := eximSetting.FindSubmatch(text); m != nil {
			logs = eximFiles(string(m[1]))
			return logs, len(logs) > 0 // else it may be a macro
		}
	}
	return nil, false
}

// eximFiles reads log_file_path, a list of paths and the word "syslog". In a path, %s stands for main, reject or panic, and %D
// and %M for the date (Exim's specification, chapter 53).
func eximFiles(value string) (logs []string) {
	for _, p := range strings.Split(value, ":") {
		if p = strings.TrimSpace(p); !filepath.IsAbs(p) || !strings.Contains(p, "%s") {
			continue
		}
		p = strings.NewReplacer("%D", "*", "%M", "*").Replace(p)
		logs = append(logs, strings.Replace(p, "%s", "main", 1))
		// The main log has the refusals as well, unless an access list says otherwise (log_reject_target).
		if reject := strings.Replace(p, "%s", "reject", 1); anyFile(reject) {
			logs = append(logs, reject)
		}
	}
	return logs
}

func anyFile(pattern string) bool {
	list, _ := filepath.Glob(pattern)
	return len(list) > 0
}

// dovecotLog is a line of Dovecot's config that names a log file. Logins stand in the one for "info".
var dovecotLog = regexp.MustCompile(`(?m)^[ \t]*(?:info_)?log_path[ \t]*=[ \t]*(/[^\s#]+)`)

// dovecotLogs are the files of log_path and info_log_path. If doveconf does not answer, the config is read, without what it
// includes from other folders. ok is false if neither names a log.
func dovecotLogs(ctx context.Context, doveconf, etc string) (logs []string, ok bool) {
	add := func(p string) {
		if filepath.IsAbs(p) && !strings.HasPrefix(p, "/dev/") && !slices.Contains(logs, p) {
			logs = append(logs, p)
		}
	}
	value, err := privsep.Output(ctx, doveconf, "-h", "log_path", "info_log_path")
	if err == nil {
		for line := range strings.Lines(value) {
			add(strings.TrimSpace(line))
		}
		return logs, true
	}
	files, _ := filepath.Glob(filepath.Join(etc, "*.conf"))
	more, _ := filepath.Glob(filepath.Join(etc, "conf.d", "*.conf"))
	for _, f := range append(files, more...) {
		text, err := os.ReadFile(f)
		if err != nil {
			continue
		}
		for _, m := range dovecotLog.FindAllSubmatch(text, -1) {
			add(string(m[1]))
		}
	}
	return logs, len(logs) > 0
}
