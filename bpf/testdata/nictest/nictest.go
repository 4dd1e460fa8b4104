// Package nictest lets tests outside package bpf use a tap device in place of a NIC. It is below testdata so that it is
// not part of the module's API.
package nictest

import "github.com/mxshield/mxshield/bpf/internal/nic"

// TreatTapAsNIC makes attach mode auto choose native XDP on tap devices. It must be called before any test starts.
func TreatTapAsNIC() { nic.Drivers["tun"] = nic.Driver{} }
