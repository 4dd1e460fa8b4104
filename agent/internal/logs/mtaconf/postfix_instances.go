package mtaconf

import (
	"context"
	"errors"
	"maps"
	"strings"
	"time"
)

// postfixSettings holds some settings of one Postfix instance.
type postfixSettings struct {
	mainParams         map[string]string // parameters from main.cf
	restrictionClasses []string          // names of restriction classes, which are defined in mainParams
	masterCF           string            // master.cf, one line per service
	overrides          map[string]string // per-service parameters, keyed by SERVICE/TYPE/NAME
}

// eachPostfixInstance calls f with the given parameters and the services of each enabled instance. It skips instances
// that do not respond, and returns their errors.
func eachPostfixInstance(ctx context.Context, o *DiscoverOptions, params []string, f func(*postfixSettings)) error {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()

	others, err := o.postconf(ctx, "-x", "-h", "multi_instance_directories")
	if err != nil {
		return err
	}

	for i, dir := range append([]string{""}, splitList(others)...) {
		p, queryErr := queryPostfix(ctx, o, dir, params)
		if queryErr != nil {
			err = errors.Join(err, queryErr)
			continue
		}
		if i > 0 && p.mainParams["multi_instance_enable"] != "yes" {
			continue // a disabled Postfix instance is never started
		}
		f(&p)
	}
	return err
}

// queryPostfix reads the settings of the instance configured in dir, or of the default instance if dir is empty. It
// uses postconf -x, which expands variables.
func queryPostfix(ctx context.Context, o *DiscoverOptions, dir string, params []string) (p postfixSettings, err error) {
	// After the first error, query does nothing.
	query := func(args ...string) (out string) {
		if dir != "" {
			args = append([]string{"-c", dir}, args...)
		}
		if err == nil {
			out, err = o.postconf(ctx, args...)
		}
		return out
	}

	mainArgs := append([]string{"-x", "multi_instance_enable"}, params...)
	p.mainParams = parseSettings(query(mainArgs...))

	p.restrictionClasses = splitList(p.mainParams["smtpd_restriction_classes"])
	if len(p.restrictionClasses) > 0 {
		classArgs := append([]string{"-x"}, p.restrictionClasses...)
		maps.Copy(p.mainParams, parseSettings(query(classArgs...)))
	}

	p.masterCF = query("-M")
	p.overrides = parseSettings(query("-x", "-P"))
	return p, err
}

// parseSettings parses lines of the form "NAME = VALUE".
func parseSettings(text string) map[string]string {
	settings := map[string]string{}
	for line := range strings.Lines(text) {
		if name, value, ok := strings.Cut(line, "="); ok {
			settings[strings.TrimSpace(name)] = strings.TrimSpace(value)
		}
	}
	return settings
}

// serviceParam returns the effective value of a parameter for a service.
func (p *postfixSettings) serviceParam(service, name string) string {
	if v, ok := p.overrides[service+"/"+name]; ok {
		return v
	}
	return p.mainParams[name]
}
