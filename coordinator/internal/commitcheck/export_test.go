package commitcheck

var CompleteBatches = (*Job).completeBatches
