package mtaconf

import (
	"context"
	"errors"
	"maps"
	"strings"
	"time"
)

// A host can run several instances of Postfix, each with its own main.cf and master.cf. The default instance lists the
// directories of the others in multi_instance_directories. Within an instance, a service in master.cf can override any
// parameter of main.cf. This file reads the settings of all instances, with those overrides.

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

	otherDirs, err := o.postfixValues(ctx, "multi_instance_directories")
	if err != nil {
		return err
	}

	const defaultInstance = ""
	var errs []error
	for _, dir := range append([]string{defaultInstance}, splitList(otherDirs)...) {
		settings, err := queryPostfix(ctx, o, dir, params)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		isEnabled := dir == defaultInstance || settings.mainParams["multi_instance_enable"] == "yes"
		if isEnabled {
			f(&settings)
		}
	}
	return errors.Join(errs...)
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

	// A restriction class is a named list of restrictions, which is defined by a parameter of that name.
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

// serviceParam returns the effective value of a parameter for a service such as "smtp/inet".
func (p *postfixSettings) serviceParam(service, name string) string {
	if v, ok := p.overrides[service+"/"+name]; ok {
		return v
	}
	return p.mainParams[name]
}
