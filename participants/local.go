package participants

import (
	"errors"
	"reflect"
)

// LocalChecker is implemented by drivers whose registrations need something that each node has its own copy
// of, such as a secret or a file.
type LocalChecker interface {
	Driver
	// CheckLocal returns an error if this node lacks something that it would need as the leader. Every node
	// calls it every few seconds. It may read local files, but must not contact or change the resource. The
	// error is shown to operators and must not contain a secret.
	CheckLocal(r Registration) error
}

// CheckLocal returns an error if this node lacks the driver of r, or if the driver is a [LocalChecker] and
// reports an error.
func (d Drivers) CheckLocal(r Registration) error {
	driver, err := d.lookup(r.Driver)
	if checker, ok := driver.(LocalChecker); ok {
		return checker.CheckLocal(r)
	}
	return err
}

// CheckReferences resolves every non-empty [Reference] in a configuration struct, including those in the
// structs that it contains or points to, and returns the errors.
func CheckReferences(config any) error { return checkReferences(reflect.ValueOf(config)) }

func checkReferences(v reflect.Value) (err error) {
	switch v = reflect.Indirect(v); {
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			if field := v.Type().Field(i); field.IsExported() || field.Anonymous {
				err = errors.Join(err, checkReferences(v.Field(i)))
			}
		}
	case v.IsValid() && v.Type() == reflect.TypeFor[Reference]() && v.Len() > 0:
		_, err = Reference(v.String()).Resolve()
	}
	return err
}
