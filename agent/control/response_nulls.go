package control

import (
	"reflect"
	"strings"
)

// withoutNulls returns v with empty slices and maps in place of the nil ones that package json would encode as null.
// It does not modify v, which may share memory with the agent, and copies only the parts that differ.
func withoutNulls(v any) any {
	if filled := fillNulls(reflect.ValueOf(v)); filled.IsValid() {
		return filled.Interface()
	}
	return v
}

// fillNulls implements withoutNulls. It and the functions below return the zero Value to mean that v needs no change.
func fillNulls(v reflect.Value) reflect.Value {
	switch v.Kind() {
	case reflect.Pointer:
		return fillPointer(v)
	case reflect.Struct:
		return fillStruct(v)
	case reflect.Slice:
		return fillSlice(v)
	case reflect.Map:
		return fillMap(v)
	default:
		return reflect.Value{}
	}
}

func fillPointer(v reflect.Value) (filled reflect.Value) {
	if target := fillNulls(v.Elem()); target.IsValid() {
		filled = reflect.New(target.Type())
		filled.Elem().Set(target)
	}
	return filled
}

func fillStruct(v reflect.Value) (filled reflect.Value) {
	for i := range v.NumField() {
		if isOmitted(v, i) {
			continue
		}
		field := fillNulls(v.Field(i))
		if !field.IsValid() {
			continue
		}

		if !filled.IsValid() {
			filled = reflect.New(v.Type()).Elem()
			filled.Set(v)
		}
		filled.Field(i).Set(field)
	}
	return filled
}

// isOmitted reports whether field i of the struct v is unexported, or is a nil slice or map that the JSON omits.
func isOmitted(v reflect.Value, i int) bool {
	field := v.Field(i)
	if !field.CanInterface() {
		return true
	}

	isCollection := field.Kind() == reflect.Slice || field.Kind() == reflect.Map
	if !isCollection || !field.IsNil() {
		return false
	}
	tag, _ := v.Type().Field(i).Tag.Lookup("json")
	return tag == "-" || strings.Contains(tag, ",omit")
}

func fillSlice(v reflect.Value) (filled reflect.Value) {
	if v.IsNil() {
		return reflect.MakeSlice(v.Type(), 0, 0)
	}

	for i := range v.Len() {
		element := fillNulls(v.Index(i))
		if !element.IsValid() {
			continue
		}

		if !filled.IsValid() {
			filled = reflect.MakeSlice(v.Type(), v.Len(), v.Len())
			reflect.Copy(filled, v)
		}
		filled.Index(i).Set(element)
	}
	return filled
}

// fillMap always returns a copy, because the maps in responses are small.
func fillMap(v reflect.Value) reflect.Value {
	filled := reflect.MakeMapWithSize(v.Type(), v.Len())
	for key, element := range v.Seq2() {
		if changed := fillNulls(element); changed.IsValid() {
			element = changed
		}
		filled.SetMapIndex(key, element)
	}
	return filled
}
