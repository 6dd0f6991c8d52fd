package reconcile

var ScanBatches = (*Job).scanBatches
