package mtaconf

import (
	"strings"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// eximCopies returns the routers in Exim's config that copy a message whether or not its recipient exists.
func eximCopies(o *DiscoverOptions) (copies maillog.EximCopies) {
	for name, options := range eximRouters(readEximConfig(o)) {
		unseen, hasUnseen := options["unseen"]
		isAlwaysUnseen := hasUnseen && (unseen == "" || unseen == "true" || unseen == "yes")
		if !isAlwaysUnseen || checksUser(options) {
			continue
		}

		copies.Routers = append(copies.Routers, name)
		if data := strings.Trim(options["data"], `"`); !strings.Contains(data, "$") {
			copies.Addresses = append(copies.Addresses, splitList(data)...)
		}
	}
	return copies
}

// checksUser reports whether a router takes only certain local parts. Its delivery may then be the only real one.
func checksUser(options map[string]string) bool {
	_, hasList := options["local_parts"]
	_, checksAccount := options["check_local_user"]
	return hasList || checksAccount || strings.Contains(options["condition"]+options["require_files"], "local_part")
}

// eximRouters returns the options of each router in the result of readEximConfig.
func eximRouters(config string) map[string]map[string]string {
	routers := map[string]map[string]string{}
	options := map[string]string{}
	isInSection := false
	for line := range strings.Lines(config) {
		key, value, _ := strings.Cut(line, "=")
		key = strings.TrimSpace(key)

		if section, ok := strings.CutPrefix(key, "begin "); ok {
			isInSection = strings.TrimSpace(section) == "routers"
		}
		if !isInSection {
			continue
		}

		if name, ok := strings.CutSuffix(key, ":"); ok {
			options = map[string]string{}
			routers[name] = options
		} else {
			options[key] = strings.TrimSpace(value)
		}
	}
	return routers
}
