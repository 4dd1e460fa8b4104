package discover

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/logs/daemons"
)

// Exim's reject log repeats the rejections of the main log, unless an ACL overrides that with log_reject_target. The
// parser needs it where a local user can forge lines in the main log. It is therefore selected together with the main
// log, even if it is old or missing: Exim creates it at the first rejection, and Debian's logrotate leaves no new file.

// withRejectLogs returns logs with the reject log after each main log of Exim, provided that Exim writes it.
func withRejectLogs(logs []directLog) (result []directLog) {
	var rejectLogs []string
	for _, log := range logs {
		if slices.Contains(rejectLogs, log.path) { // it was found at a default path
			continue
		}
		result = append(result, log)

		path := rejectLogBeside(log.path)
		if log.daemon != daemons.Exim || path == "" {
			continue
		}
		rejectLogs = append(rejectLogs, path)
		if writesRejectLog(log, path) {
			log.mainLog = log.path
			log.path = path
			result = append(result, log)
		}
	}
	return result
}

// writesRejectLog reports whether Exim writes the reject log with the given path or pattern beside a main log. If its
// setting is unknown, the file or a rotated one must exist.
func writesRejectLog(mainLog directLog, path string) bool {
	if mainLog.WritesRejectLog != nil {
		return *mainLog.WritesRejectLog
	}
	return matchesAnyFile(path + "*")
}

// rejectLogBeside returns the name of Exim's reject log, given that of its main log. It returns "" for any other name.
// The name may be a path, a pattern or an input ID.
func rejectLogBeside(mainLog string) string {
	masked := strings.ReplaceAll(mainLog, "domain", "______") // as in main-mydomain.log
	i := strings.LastIndex(masked, "main")
	if i < 0 {
		return ""
	}
	return mainLog[:i] + "reject" + mainLog[i+len("main"):]
}

// ReadsRejectLog reports whether one of the inputs with the given IDs reads the reject log that belongs to a main log
// of Exim. The main log may have been rotated.
func ReadsRejectLog(ids []string, mainLog string) bool {
	rejectLog := rejectLogBeside(mainLog)
	return rejectLog != "" && slices.ContainsFunc(ids, func(id string) bool {
		pattern, isFile := strings.CutPrefix(id, "file:")
		matches, _ := filepath.Match(pattern+"*", rejectLog)
		return isFile && matches
	})
}

// MayBeMissing reports whether an input is Exim's reject log, and ids has its main log. It is normal that such a file
// does not exist.
func MayBeMissing(ids []string, id string) bool {
	return slices.ContainsFunc(ids, func(other string) bool { return rejectLogBeside(other) == id })
}
