package mtaconf

import (
	"context"
	"path/filepath"
	"strings"
)

// PostfixLogs maps the maillog_file of each Postfix instance to the path of its postlog command. It omits instances
// that cannot be queried.
func PostfixLogs(ctx context.Context, o DiscoverOptions) map[string]string {
	postlogByFile := map[string]string{}
	_ = eachPostfixInstance(ctx, &o, []string{"maillog_file", "command_directory"}, func(p *postfixSettings) {
		if file := p.mainParams["maillog_file"]; file != "" {
			postlogByFile[file] = filepath.Join(p.mainParams["command_directory"], "postlog")
		}
	})
	return postlogByFile
}

// EximLogsArguments reports whether Exim's log_selector includes "arguments". ok is false if that is unknown.
func EximLogsArguments(ctx context.Context, o DiscoverOptions) (logsArguments, ok bool) {
	text, _, _ := o.eximSettings(ctx, "log_selector")
	selector := parseSettings(strings.ReplaceAll(text, "\\\n", ""))["log_selector"]

	// Later items override earlier ones, and need no space before them.
	ok = text != ""
	selector = strings.NewReplacer("+", " +", "-", " -", `"`, "").Replace(selector)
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
