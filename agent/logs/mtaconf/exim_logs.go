package mtaconf

import (
	"context"
	"path/filepath"
	"regexp"
	"strings"
)

// eximLogSetting returns the main logs in log_file_path, a list of paths and the word "syslog". An empty item stands
// for the compiled-in path. In a path, %s stands for main, reject or panic, and %D and %M stand for the date (Exim
// specification, chapter 53). For example, /var/log/exim/%s-%D yields the pattern /var/log/exim/main-*.
func eximLogSetting(ctx context.Context, o *DiscoverOptions) (LogSetting, error) {
	text, _ := o.eximSettings(ctx, "log_file_path") // after a timeout, the text comes from the config file
	value := findEximValue(text, "log_file_path")

	setting := LogSetting{Name: "log_file_path in the Exim config", WritesRejectLog: eximWritesRejectLog(ctx, o)}
	for _, item := range splitEximList(value) {
		if item == "syslog" {
			setting.IsCopiedToSyslog = true
		} else if filepath.IsAbs(item) && strings.Contains(item, "%s") {
			setting.Files = append(setting.Files, strings.NewReplacer("%s", "main", "%D", "*", "%M", "*").Replace(item))
		}
	}
	setting.IsKnown = len(setting.Files) > 0 || value == "syslog"
	return setting, nil
}

// eximRejectLogPattern matches the boolean option write_rejectlog. It captures a negating prefix, and a value.
var eximRejectLogPattern = regexp.MustCompile(`(?m)^(not?_)?write_rejectlog[ \t=]*(\w*)$`)

// eximWritesRejectLog returns the value of write_rejectlog, or nil if neither Exim nor its config file states it.
func eximWritesRejectLog(ctx context.Context, o *DiscoverOptions) *bool {
	text, _ := o.eximSettings(ctx, "write_rejectlog")
	match := eximRejectLogPattern.FindStringSubmatch(text)
	if match == nil {
		return nil
	}

	prefix, value := match[1], strings.ToLower(match[2])
	return new(prefix == "" && value != "false" && value != "no")
}

// EximLogsArguments reports whether Exim's log_selector includes "arguments". ok is false if that is unknown.
func EximLogsArguments(ctx context.Context, o DiscoverOptions) (logsArguments, ok bool) {
	text, _ := o.eximSettings(ctx, "log_selector")
	selector := findEximValue(text, "log_selector")

	// Later items override earlier ones, and need no space before them.
	ok = text != ""
	selector = strings.NewReplacer("+", " +", "-", " -").Replace(selector)
	for _, item := range strings.Fields(selector) {
		sign, name := item[0], item[1:]
		switch {
		case sign != '+' && sign != '-': // a macro or a bit mask
			ok = false
		case name == "all" || name == "arguments":
			logsArguments = sign == '+'
			ok = true
		}
	}
	return logsArguments, ok
}
