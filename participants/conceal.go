package participants

// Concealer is implemented by drivers whose configuration has values that must not be shown, because users put
// secrets there.
type Concealer interface {
	// Conceal replaces those strings with masks, in a configuration that may be invalid. Different strings get
	// different masks, and a mask stays as it is, so concealed configurations can be compared. The driver must refuse
	// to register a mask.
	Conceal(config map[string]any)
}

// Conceal masks the values of a configuration that must not be shown, in place, and returns it.
func (d Drivers) Conceal(driver string, config map[string]any) map[string]any {
	if c, ok := d[driver].(Concealer); ok {
		c.Conceal(config)
	}
	return config
}
