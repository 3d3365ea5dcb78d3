# terrace_kernel_image(TARGET NAME.cu DEFINITION) compiles kernels with TERRACE_NVCC into the string
# terrace_NAME_image of the header NAME_image.h. The string is PTX, which the driver compiles for its
# GPU. So nothing links CUDA. The target's sources get the header and the definition.
function(terrace_kernel_image target source definition)
  get_filename_component(name ${source} NAME_WE)
  get_filename_component(source ${source} ABSOLUTE)
  set(image ${CMAKE_CURRENT_BINARY_DIR}/${name}_image.h)
  set(embed ${CMAKE_CURRENT_FUNCTION_LIST_DIR}/embed_ptx.cmake)
  add_custom_command(OUTPUT ${image} DEPENDS ${source} ${embed} DEPFILE ${image}.d VERBATIM
    COMMAND ${TERRACE_NVCC} -ptx -arch=compute_75 -std=c++17 -O3 -fmad=false
            -I${CMAKE_CURRENT_FUNCTION_LIST_DIR}/..
            -MD -MT ${image} -MF ${image}.d ${source} -o ${name}.ptx
    COMMAND ${CMAKE_COMMAND} -DNAME=${name} -P ${embed}
    COMMAND ${TERRACE_NVCC} -cubin -arch=sm_80 ${name}.ptx -o ${name}.cubin)  # only as a check
  target_sources(${target} PRIVATE ${image})
  target_include_directories(${target} SYSTEM PRIVATE ${CMAKE_CURRENT_BINARY_DIR})
  target_compile_definitions(${target} PRIVATE ${definition})
endfunction()
