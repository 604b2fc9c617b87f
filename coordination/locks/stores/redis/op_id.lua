-- Follows the prelude if the caller passed an op id, whose result is stored long and so compactly.

--#op_id_results
has_op_id, op_id_result, save_result = true, open_result(RESULT)

