package drivers

var ErrHandleClosed = errHandleClosed
