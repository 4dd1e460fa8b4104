package nic

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/reference"
)

// testedDrivers lists the drivers that the tests and make kernels run.
var testedDrivers = []string{"bonding", "igb", "tun", "veth", "virtio_net", "vmxnet3"}

// The manual's table of drivers must agree with Drivers.
func TestReferenceDrivers(t *testing.T) {
	var rows [][]string
	for _, name := range slices.Sorted(maps.Keys(Drivers)) {
		driver := Drivers[name]
		mode := "native"
		switch {
		case driver.ResetsLink && driver.FixedIn != nil:
			mode = fmt.Sprintf("tc: link reset, before Linux %s also at updates", driver.FixedIn)
		case driver.ResetsLink && driver.Drawback == resetsAtUpdate:
			mode = "tc: link reset, also at updates"
		case driver.ResetsLink && driver.Drawback != "":
			mode = "tc: link reset, and " + driver.Drawback
		case driver.ResetsLink:
			mode = "tc: link reset"
		case driver.FixedIn != nil:
			mode = fmt.Sprintf("native from Linux %s; tc on older kernels, because %s", driver.FixedIn, driver.Drawback)
		case driver.Drawback != "":
			mode = "tc, because " + driver.Drawback
		}

		var requires []string
		if driver.AddedIn.major > 0 {
			requires = append(requires, fmt.Sprintf("Linux %s.", driver.AddedIn))
		}
		switch {
		case driver.JumboIn != nil:
			requires = append(requires, fmt.Sprintf("MTU up to %d before Linux %s.", driver.MTU, driver.JumboIn))
		case driver.MTU > 0:
			requires = append(requires, fmt.Sprintf("MTU up to %d.", driver.MTU))
		}
		if driver.Requires != "" {
			requires = append(requires, strings.TrimSuffix(driver.Requires, ".")+".")
		}

		checked := "read"
		if slices.Contains(testedDrivers, name) {
			checked = "run"
		}
		rows = append(rows, []string{"`" + name + "`", checked, mode, strings.Join(requires, " "), driver.Effect})
	}

	header := []string{"Driver", "Checked", "`auto` uses", "Native XDP requires", "Attaching native XDP"}
	reference.Check(t, "interfaces", "drivers", reference.Table(header, rows))
}
