package providertest

import "fmt"

// stripeFailure is an error that Stripe has stored under the key, and stripeRefusal is one that comes before the key.
func stripeFailure(status int, kind string) func(string) response {
	return func(code string) response {
		return stripeError(status, kind, code, nil).with("Idempotent-Replayed", "true")
	}
}

func stripeRefusal(status int) func(string) response {
	return func(code string) response { return stripeError(status, "invalid_request_error", code, nil) }
}

func stripeWith(status string) response {
	intent := stripeIntent(&payment{id: "pi_1", state: held, order: scriptedOrder, cents: price, currency: "usd"})
	return reply(200, merge(intent, object{"status": status}))
}

func stripeOutages() []response {
	return these(stripeError(424, "api_error", "", nil), reply(502, nil), reply(503, nil), reply(504, nil), stripeError(500, "api_error", "", nil))
}

func stripeCreateErrors() []documented {
	return []documented{
		{prepare, success, each("requires_capture", stripeWith)},
		{prepare, undone, each("canceled processing requires_action requires_confirmation requires_payment_method succeeded", stripeWith)},
		{prepare, rejection, each("card_declined authentication_required expired_card incorrect_cvc processing_error", stripeFailure(402, "card_error"))},
		{prepare, rejection, each("amount_too_small payment_method_unexpected_state resource_missing", stripeFailure(400, "invalid_request_error"))},
		{prepare, firstRejection, these(stripeRefusal(400)("parameter_missing"), stripeError(400, "idempotency_error", "", nil), stripeRefusal(403)(""), stripeRefusal(404)(""))},
		{prepare, turnedAway, each("api_key_expired", stripeRefusal(401))},
		{prepare, inProgress, append(each("rate_limit lock_timeout", stripeRefusal(429)), stripeRefusal(409)("idempotency_key_in_use"))},
		{prepare, unknown, append(stripeOutages(), stripeFailure(500, "api_error")(""))},
	}
}

func stripeRetrieveErrors() []documented {
	inEuros := func(status string) response {
		return reply(200, merge(stripeWith(status).body.(object), object{"currency": "eur"}))
	}
	return []documented{
		{prepare, success, each("requires_capture", inEuros)},
		{prepare, undone, each("processing requires_action requires_confirmation requires_payment_method", inEuros)},
		{prepare, rejection, append(each("succeeded canceled", inEuros), stripeRefusal(404)("resource_missing"), stripeRefusal(400)(""))},
		{prepare, inProgress, each("rate_limit lock_timeout", stripeRefusal(429))},
		{prepare, unknown, append(stripeOutages(), stripeRefusal(401)("api_key_expired"), stripeRefusal(403)(""))},
	}
}

func stripeDeliveryErrors() []documented {
	wrongState := func(status string) response {
		return stripeError(400, "invalid_request_error", "payment_intent_unexpected_state", object{"status": status})
	}
	temporary := append(stripeOutages(), stripeRefusal(400)(""), stripeRefusal(401)("api_key_expired"), stripeRefusal(403)(""),
		stripeRefusal(404)("resource_missing"), stripeRefusal(409)("idempotency_key_in_use"), stripeRefusal(429)("lock_timeout"), wrongState("processing"))
	return []documented{
		{commit, success, these(stripeWith("succeeded"), wrongState("succeeded"), stripeRefusal(400)("charge_already_captured"))},
		{commit, lost, these(wrongState("canceled"), stripeFailure(402, "card_error")("card_declined"))},
		{commit, lost, each("charge_expired_for_capture capture_charge_authorization_expired capture_unauthorized_payment", stripeRefusal(400))},
		{commit, unknown, these(stripeWith("processing"), stripeFailure(500, "api_error")(""))},
		{commit, retried, temporary},
		{abort, success, these(stripeWith("canceled"), wrongState("canceled"))},
		{abort, unknown, these(wrongState("succeeded"), stripeFailure(500, "api_error")(""))},
		{abort, retried, temporary},
	}
}

func paypalErrors() []documented {
	with := func(status int) func(string) response {
		return func(issue string) response { return paypalError(status, fmt.Sprint(status), issue) }
	}
	authorization := func(status string) response {
		a := object{"id": "A1", "status": status, "amount": object{"value": "19.9", "currency_code": "USD"}} // The payload says 19.90.
		return reply(201, object{"purchase_units": []object{{"payments": object{"authorizations": []object{a}}}}})
	}
	capture := func(status string) response { return reply(201, object{"status": status}) }
	temporary := these(with(401)("INVALID_ACCOUNT_STATUS"), with(403)("PERMISSION_DENIED"), with(404)("INVALID_RESOURCE_ID"),
		with(409)("PREVIOUS_REQUEST_IN_PROGRESS"), paypalIssue("PREVIOUS_REQUEST_IN_PROGRESS"), reply(429, nil), reply(500, nil), reply(503, nil))
	return []documented{
		{prepare, success, each("CREATED", authorization)},
		{prepare, undone, each("PENDING CAPTURED PARTIALLY_CAPTURED VOIDED", authorization)},
		{prepare, rejection, each("DENIED", authorization)},
		{prepare, rejection, each(`
			ACTION_DOES_NOT_MATCH_INTENT AGREEMENT_ALREADY_CANCELLED AMOUNT_CANNOT_BE_SPECIFIED APPLE_PAY_AMOUNT_MISMATCH
			AUTHORIZATION_CURRENCY_MISMATCH AUTH_CAPTURE_NOT_ENABLED BILLING_AGREEMENT_ID_MISMATCH
			BILLING_AGREEMENT_NOT_FOUND CANCEL_URL_REQUIRED CARD_BRAND_NOT_SUPPORTED CARD_EXPIRY_REQUIRED
			CARD_NUMBER_REQUIRED DECLINED_DUE_TO_RELATED_TXN DOMESTIC_TRANSACTION_REQUIRED INCOMPATIBLE_PARAMETER_VALUE
			INSTRUMENT_DECLINED INVALID_PICKUP_ADDRESS INVALID_PREVIOUS_TRANSACTION_REFERENCE INVALID_SECURITY_CODE_LENGTH
			MERCHANT_INITIATED_WITH_AUTHENTICATION_RESULTS MERCHANT_INITIATED_WITH_MULTIPLE_PURCHASE_UNITS
			MERCHANT_INITIATED_WITH_SECURITY_CODE MISMATCHED_VAULT_ID_TO_PAYMENT_SOURCE MISSING_CRYPTOGRAM
			MISSING_PREVIOUS_REFERENCE NOT_ELIGIBLE_FOR_PAYPAL_TRANSACTION_ID_PROCESSING NOT_ELIGIBLE_FOR_PNREF_PROCESSING
			ORDER_CANNOT_BE_SAVED ORDER_EXPIRED ORDER_NOT_APPROVED PAYEE_BLOCKED_TRANSACTION PAYEE_FX_RATE_ID_EXPIRED
			PAYER_ACCOUNT_LOCKED_OR_CLOSED PAYER_ACCOUNT_RESTRICTED PAYER_ACTION_REQUIRED PAYER_CANNOT_PAY
			PAYMENT_SOURCE_MISMATCH PAYMENT_TYPE_NOT_SUPPORTED_FOR_INTENT PAYPAL_TRANSACTION_ID_EXPIRED
			PAYPAL_TRANSACTION_ID_NOT_FOUND PNREF_EXPIRED PNREF_NOT_FOUND PREFERRED_PAYMENT_SOURCE_MISMATCH
			PREVIOUS_TRANSACTION_REFERENCE_HAS_CHARGEBACK PREVIOUS_TRANSACTION_REFERENCE_VOIDED REFERENCED_CARD_EXPIRED
			REQUIRED_PARAMETER_FOR_CUSTOMER_INITIATED_PAYMENT RETURN_URL_REQUIRED SAVE_ORDER_NOT_SUPPORTED
			SHIPPING_ADDRESS_INVALID TOKEN_EXPIRED TOKEN_ID_NOT_FOUND TRANSACTION_LIMIT_EXCEEDED
			TRANSACTION_RECEIVING_LIMIT_EXCEEDED TRANSACTION_REFUSED UNSUPPORTED_INTENT_FOR_PAYMENT_SOURCE
			VAULT_INSTRUCTION_REQUIRED`, paypalIssue)},
		{prepare, firstRejection, each(`
			AUTHORIZATION_AMOUNT_EXCEEDED DUPLICATE_INVOICE_ID MAX_AUTHORIZATION_COUNT_EXCEEDED
			MAX_NUMBER_OF_PAYMENT_ATTEMPTS_EXCEEDED ORDER_ALREADY_AUTHORIZED ORDER_COMPLETED_OR_VOIDED`, paypalIssue)},
		{prepare, firstRejection, each(`INVALID_COUNTRY_CODE INVALID_PARAMETER_VALUE MISSING_REQUIRED_PARAMETER INVALID_STRING_LENGTH
			INVALID_PARAMETER_SYNTAX MALFORMED_REQUEST_JSON`, with(400))},
		{prepare, firstRejection, each("NOT_ELIGIBLE_FOR_TOKEN_PROCESSING PERMISSION_DENIED PERMISSION_DENIED_FOR_DONATION_ITEMS", with(403))},
		{prepare, firstRejection, each("INVALID_RESOURCE_ID", with(404))},
		{prepare, turnedAway, each("INVALID_ACCOUNT_STATUS", with(401))},
		{prepare, inProgress, these(with(409)("PREVIOUS_REQUEST_IN_PROGRESS"), paypalIssue("PREVIOUS_REQUEST_IN_PROGRESS"), reply(429, nil))},
		{prepare, unknown, these(reply(500, nil), reply(503, nil))},

		{commit, success, append(each("COMPLETED PENDING PARTIALLY_REFUNDED REFUNDED", capture), paypalIssue("AUTHORIZATION_ALREADY_CAPTURED"))},
		{commit, lost, each("DECLINED FAILED", capture)},
		{commit, lost, each(`
			AUTHORIZATION_DENIED AUTHORIZATION_EXPIRED AUTHORIZATION_VOIDED AUTH_CAPTURE_CURRENCY_MISMATCH
			CANNOT_BE_ZERO_OR_NEGATIVE DECIMALS_NOT_SUPPORTED DECIMAL_PRECISION INVALID_CURRENCY_CODE
			PAYEE_ACCOUNT_LOCKED_OR_CLOSED PAYEE_ACCOUNT_RESTRICTED PAYER_ACCOUNT_LOCKED_OR_CLOSED PAYER_CANNOT_PAY
			TRANSACTION_REFUSED`, paypalIssue)},
		{commit, unknown, each("DUPLICATE_INVOICE_ID MAX_CAPTURE_COUNT_EXCEEDED MAX_CAPTURE_AMOUNT_EXCEEDED", paypalIssue)},
		{commit, retried, each("INVALID_PARAMETER_VALUE MISSING_REQUIRED_PARAMETER INVALID_STRING_LENGTH INVALID_STRING_MAX_LENGTH INVALID_PARAMETER_SYNTAX", with(400))},
		{commit, retried, temporary},

		{abort, success, these(reply(204, nil), reply(200, object{"status": "VOIDED"}), paypalIssue("PREVIOUSLY_VOIDED"), paypalIssue("AUTHORIZATION_EXPIRED"))},
		{abort, unknown, each("PREVIOUSLY_CAPTURED CANNOT_BE_VOIDED", paypalIssue)},
		{abort, retried, append(temporary, reply(400, nil))},
	}
}

func adyenErrors() []documented {
	result := func(code string) response { return reply(200, object{"pspReference": "P1", "resultCode": code}) }
	invalid := these(adyenError(400, "702"), adyenError(422, "14_030"), adyenError(500, "905"), adyenError(500, "905_1"))
	busy := these(adyenError(422, "704"), adyenError(409, "704"), adyenError(500, "703").with("Transient-Error", "true"), reply(429, nil))
	temporary := append(these(adyenError(401, "000"), adyenError(403, "901"), adyenError(500, "903")), busy...)
	received := these(reply(201, object{"status": "received"}))
	return []documented{
		{prepare, success, each("Authorised", result)},
		{prepare, rejection, append(each("Refused Cancelled Error RedirectShopper IdentifyShopper ChallengeShopper", result), invalid...)},
		{prepare, undone, each("PartiallyAuthorised Pending Received PresentToShopper AuthenticationFinished AuthenticationNotRequired Success", result)},
		{prepare, firstRejection, these(adyenError(403, "901"))},
		{prepare, turnedAway, these(adyenError(401, "000"))},
		{prepare, inProgress, busy},
		{prepare, unknown, these(adyenError(500, "903"))},
		{commit, success, received}, {commit, lost, invalid}, {commit, retried, temporary},
		{abort, success, received}, {abort, unknown, invalid}, {abort, retried, temporary},
	}
}

func squareErrors() []documented {
	invalid := func(code string) response { return squareError(400, "INVALID_REQUEST_ERROR", code) }
	declined := func(code string) response { return squareError(402, "PAYMENT_METHOD_ERROR", code) }
	withStatus := func(status string) response {
		return reply(200, object{"payment": object{"id": "P1", "status": status, "amount_money": object{"amount": price, "currency": "USD"}}})
	}
	a := square()
	ended := each("DELAYED_TRANSACTION_EXPIRED DELAYED_TRANSACTION_CANCELED DELAYED_TRANSACTION_FAILED", invalid)
	temporary := these(a.unauthorized, a.throttled, a.serverError, declined("TEMPORARY_ERROR"), squareError(404, "INVALID_REQUEST_ERROR", "NOT_FOUND"))
	return []documented{
		{prepare, success, each("APPROVED", withStatus)},
		{prepare, undone, each("PENDING COMPLETED CANCELED FAILED", withStatus)},
		{prepare, rejection, each(`
			ADDRESS_VERIFICATION_FAILURE ALLOWABLE_PIN_TRIES_EXCEEDED APPLE_TTP_PIN_TOKEN BAD_EXPIRATION
			CARDHOLDER_INSUFFICIENT_PERMISSIONS CARD_DECLINED_VERIFICATION_REQUIRED CARD_EXPIRED CARD_NOT_SUPPORTED
			CHIP_INSERTION_REQUIRED CVV_FAILURE EXPIRATION_FAILURE GENERIC_DECLINE GIFT_CARD_AVAILABLE_AMOUNT
			INSUFFICIENT_FUNDS INSUFFICIENT_PERMISSIONS INVALID_ACCOUNT INVALID_CARD INVALID_EXPIRATION INVALID_FEES
			INVALID_LOCATION INVALID_PIN INVALID_POSTAL_CODE MANUALLY_ENTERED_PAYMENT_NOT_SUPPORTED PAN_FAILURE
			PAYMENT_AMOUNT_MISMATCH PAYMENT_LIMIT_EXCEEDED TRANSACTION_LIMIT VOICE_FAILURE`, declined)},
		// The specification gives ISSUER_INSTALLMENT_ERROR no category.
		{prepare, firstRejection, each(`CARD_PROCESSING_NOT_ENABLED CARD_TOKEN_EXPIRED CARD_TOKEN_USED INVALID_CARD_DATA
			INVALID_EMAIL_ADDRESS INVALID_PHONE_NUMBER ISSUER_INSTALLMENT_ERROR IDEMPOTENCY_KEY_REUSED`, invalid)},
		{prepare, turnedAway, these(a.unauthorized)},
		{prepare, inProgress, these(declined("TEMPORARY_ERROR"), a.throttled)},
		{prepare, unknown, these(a.serverError)},

		{commit, success, these(withStatus("COMPLETED"), invalid("DELAYED_TRANSACTION_CAPTURED"))},
		{commit, lost, ended},
		{commit, unknown, each("BAD_REQUEST", invalid)},
		{commit, retried, append(each("VERSION_MISMATCH", invalid), temporary...)},

		{abort, success, append(these(reply(200, object{})), ended...)},
		{abort, unknown, each("BAD_REQUEST DELAYED_TRANSACTION_CAPTURED", invalid)},
		{abort, retried, temporary},
	}
}
