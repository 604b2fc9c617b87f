-- Follows the prelude if the caller passed an op id, whose result is stored long and so compactly.

--#include op_id_results.lua
has_op_id, op_id_result, save_result = true, open_result(RESULT)

