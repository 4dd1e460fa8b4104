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
		case driver.FixedIn != nil:
			mode = fmt.Sprintf("native from Linux %s; before, %s", driver.FixedIn, driver.Drawback)
		case driver.Drawback != "":
			mode = "tc, because " + driver.Drawback
		}

		var requires []string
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
